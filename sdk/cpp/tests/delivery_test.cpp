#include "delivery.h"

#include <gtest/gtest.h>

#include "backoff.h"

namespace galoo::detail {

class Planning : public testing::Test {
protected:
    /// Completes the uploads one by one, and returns each one's id and credential.
    std::string plan() {
        std::string steps;
        while (const auto upload = next_upload(segments, inputs)) {
            steps += (upload->segment ? "" : "merge ") + upload->id + ":" + upload->credential + " ";
            const auto is_sent = [&](const Segment& segment) { return segment.number == upload->segment; };
            segments.erase(std::remove_if(segments.begin(), segments.end(), is_sent), segments.end());
            if (!upload->segment) inputs.state.merges.clear();
        }
        return steps;
    }

    std::deque<Segment> segments{{1, "bob"}, {2, "device-1"}, {3, "ann"}};
    DeliveryInputs inputs{State{"device-1", "ann", {{"device-1", "ann"}}, 0}, {}, "key", true, {"device-1"}, {}};
};

TEST_F(Planning, TokensComeFirstThenTheMergeThenTheKey) {
    inputs.tokens.set("ann", "token");
    EXPECT_EQ(needed_token(segments, inputs), std::nullopt);
    EXPECT_EQ(plan(), "device-1:token ann:token merge device-1:token ");
}

TEST_F(Planning, APlayerWaitsForATokenOnlyIfTheGameUsesTokens) {
    EXPECT_EQ(plan(), "device-1:key ");
    EXPECT_EQ(needed_token(segments, inputs), "device-1");
    inputs.state.merges.clear();
    EXPECT_EQ(needed_token(segments, inputs), "");
    EXPECT_EQ(needed_token({}, inputs), std::nullopt);
    inputs.can_request_tokens = false;
    inputs.state.has_tokens = true;
    EXPECT_EQ(plan(), "ann:key ");
    inputs.state.has_tokens = false;
    EXPECT_EQ(plan(), "bob:key ");
}

TEST_F(Planning, AMergeWaitsForBufferedAndUnreadableEvents) {
    inputs.tokens.set("ann", "token");
    inputs.unreadable = {2};
    EXPECT_EQ(plan(), "ann:token ");
    inputs.unreadable.clear();
    inputs.written_merges.clear();
    EXPECT_EQ(plan(), "device-1:token ");
}

TEST_F(Planning, ADenialConcernsOneIdUntilTheNextToken) {
    inputs.tokens.set("ann", "token");
    inputs.tokens.deny("token", "device-1");
    EXPECT_EQ(plan(), "ann:token device-1:key ");
    inputs.tokens.set("ann", "new");
    inputs.tokens.discard("token");
    EXPECT_EQ(plan(), "merge device-1:new ");
}

TEST(Tokens, TheOldestIsDroppedAtTheLimit) {
    Tokens tokens;
    for (std::size_t player = 0; player <= tokens_max; ++player) tokens.set(std::to_string(player), "token");
    EXPECT_FALSE(tokens.contains("0"));
    EXPECT_TRUE(tokens.contains("1"));
}

TEST(Responses, OnlyGaloosOwnResultsRemoveEvents) {
    using Action = Outcome::Action;
    const auto error = [](const std::string& code) { return R"({"error":{"message":"m","code":")" + code + "\"}}"; };
    const auto results = [](const std::string& second) { return R"({"results":[{"status":"ok"},)" + second + "]}"; };
    struct Case {
        bool is_token;
        HttpResponse response;
        Action action;
        std::string report;
    };
    const std::vector<Case> cases = {
        {false, {200, results(R"({"status":"ok"})")}, Action::remove_upload, ""},
        {false, {200, results(error("invalid_argument"))}, Action::remove_upload, "rejected 1"},
        {false, {200, results(error("outcome_unknown"))}, Action::back_off, "unavailable 0"},
        {false, {200, R"({"results":[{"status":"ok"}]})"}, Action::back_off, "unavailable 0"},
        {false, {200, error("invalid_argument")}, Action::back_off, "unavailable 0"},
        {false, {400, error("invalid_argument")}, Action::remove_upload, "rejected 2"},
        {false, {413, error("too_large")}, Action::remove_upload, "rejected 2"},
        {false, {413, "<html>"}, Action::back_off, "unavailable 0"},
        {false, {404, error("not_found")}, Action::back_off, "denied 0"},
        {false, {0, "refused"}, Action::back_off, "unavailable 0"},
        {true, {401, error("unauthenticated")}, Action::discard_token_and_back_off, ""},
        {true, {403, error("permission_denied")}, Action::deny_token, "denied 0"},
        {true, {403, "<html>"}, Action::back_off, "unavailable 0"},
    };
    for (const Case& expected : cases) {
        const Outcome outcome = interpret({1, "ann", "", "secret", expected.is_token}, 2, expected.response);
        std::string report;
        if (outcome.error) report = to_string(outcome.error->code) + (" " + std::to_string(outcome.error->events));
        EXPECT_EQ(outcome.action, expected.action) << expected.response.body;
        EXPECT_EQ(report, expected.report) << expected.response.body;
    }

    const Upload merge{std::nullopt, "device-1", "ann", "secret", true};
    EXPECT_EQ(interpret(merge, 0, {200, "{}"}).action, Action::back_off);
    EXPECT_EQ(interpret(merge, 0, {200, R"({"player_id":"ann"})"}).action, Action::remove_upload);
    EXPECT_EQ(interpret(merge, 0, {409, error("alias_refused")}).action, Action::remove_upload);
}

TEST(Backoff, TheDelayDoublesHasJitterAndRespectsTheNodeUpToItsLimit) {
    Backoff backoff(1000, 5000);
    EXPECT_EQ(backoff.next_ms(0, 0), 1000);
    EXPECT_EQ(backoff.next_ms(1000, 0), 1000);
    EXPECT_EQ(backoff.next_ms(0, 0), 4000);
    EXPECT_EQ(backoff.next_ms(0, 0), 5000);
    backoff.reset();
    EXPECT_EQ(backoff.next_ms(0, 3000), 3000);
    EXPECT_EQ(backoff.next_ms(0, 9000), 5000);
}

}  // namespace galoo::detail
