#include "recorder.h"

#include <gtest/gtest.h>

#include <limits>

#include "json.h"

namespace galoo::detail {

class Recording : public testing::Test {
protected:
    std::deque<Event> take() {
        std::deque<Event> events;
        recorder.take_events(events);
        return events;
    }

    /// Returns the types of the buffered events, each followed by a space.
    std::string take_types() {
        std::string types;
        for (const Event& event : take()) types += Json::parse(event.json)["event_type"].string() + " ";
        return types;
    }

    ClockReading now{1'800'000'000'000, 0};
    std::uint32_t random = 0;
    std::vector<Error> errors;
    Recorder recorder{{"linux", "1.0", "de-DE", [this] { return now; }, [this] { return ++random; },
                       [this](const Error& error) { errors.push_back(error); }},
                      State(),
                      0};
};

TEST_F(Recording, AnEventHasExactValuesAndTheAutomaticProperties) {
    const char* missing = nullptr;
    ASSERT_TRUE(recorder.record("a\"b", {{"min", std::numeric_limits<std::int64_t>::min()},
                                         {"max", std::numeric_limits<std::uint64_t>::max()},
                                         {"float", 0.1F},
                                         {"one", 1.0},
                                         {"large", 1e300},
                                         {"flag", false},
                                         {"null", missing},
                                         {"zero", 0},
                                         {"text", std::string("\0\n", 2)},
                                         {"list", Value::json("[1,\r\n{}]")},
                                         {"build", "own"}}));
    EXPECT_EQ(take().back().json,
              R"({"player_id":"device-00000001000000020000000300000004","event_type":"a\"b",)"
              R"("event_time_ms":1800000000000,"event_id":"00000005000000060000000700000008-2","properties":{)"
              R"("min":-9223372036854775808,"max":18446744073709551615,"float":0.1,"one":1.0,"large":1e+300,)"
              R"("flag":false,"null":null,"zero":0,"text":"\u0000\n","list":[1,{}],"build":"own",)"
              R"("session_id":"00000005000000060000000700000008","platform":"linux","locale":"de-DE"}})");
}

TEST_F(Recording, ASessionEndsThirtyMinutesAfterTheGameLastRan) {
    recorder.start_session();
    now.device_ms += 1'799'999;
    recorder.record("same", {});
    now.device_ms += 1'800'000;
    recorder.pause();
    recorder.end_session();
    recorder.record("next", {});
    recorder.end_session();
    recorder.end_session();
    EXPECT_EQ(take_types(), "login same login next logout ");
}

TEST_F(Recording, TimesNeverDecreaseAndDifferBetweenIds) {
    recorder.start_session();
    now.device_ms -= 5000;
    recorder.record("anonymous", {});
    recorder.login("ann");
    recorder.record("first", {});
    recorder.record("second", {});

    std::vector<std::optional<std::int64_t>> times;
    for (const Event& event : take()) times.push_back(Json::parse(event.json)["event_time_ms"].integer());
    const std::int64_t first_ms = 1'800'000'000'000;
    EXPECT_EQ(times, (decltype(times){first_ms, first_ms, first_ms + 1, first_ms + 1}));
    EXPECT_EQ(recorder.sent_at_ms(), first_ms + 1);
}

TEST_F(Recording, EventsCountAgainstTheBufferUntilTheyAreWritten) {
    for (std::size_t count = 1; count < buffer_events_max; ++count) ASSERT_TRUE(recorder.record("step", {}));
    EXPECT_EQ(take().size(), buffer_events_max);
    EXPECT_FALSE(recorder.record("step", {}));
    ASSERT_EQ(errors.size(), 1U);
    EXPECT_EQ(errors[0].code, ErrorCode::queue_full);
    EXPECT_EQ(errors[0].events, 1U);

    recorder.release(1);
    EXPECT_TRUE(recorder.record("step", {}));
}

TEST_F(Recording, EachLoginOfAGuestAddsAMergeUpToTheLimit) {
    for (int player = 0; player < 20; ++player) {
        recorder.logout();
        recorder.record("guest", {});
        recorder.login(std::to_string(player));
        recorder.login(std::to_string(player));
    }
    const State& state = recorder.state();
    ASSERT_EQ(state.merges.size(), merges_max);
    EXPECT_EQ(state.merges.front().player_id, "4");
    EXPECT_EQ(state.merges.back().anonymous_id, state.anonymous_id);
    EXPECT_NE(state.merges.front().anonymous_id, state.anonymous_id);
}

}  // namespace galoo::detail
