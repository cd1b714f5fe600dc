// Tests the threads and the lifecycle through a custom transport. The conformance suite covers the rest with real
// nodes.
#include <galoo/game_client.h>
#include <gtest/gtest.h>

#include <atomic>
#include <chrono>
#include <future>
#include <mutex>
#include <thread>

#include "json.h"
#include "line.h"
#include "scratch_directory.h"

namespace galoo {

class Client : public testing::Test {
protected:
    Client() {
        options.url = "http://localhost";
        options.game = "rpg";
        options.ingest_key = "key";
        options.directory = directory.path();
        options.send_interval_ms = 3'600'000;
        options.transport = [this](const HttpRequest&) {
            ++requests;
            return HttpResponse{0, "offline"};
        };
        options.on_error = [this](const Error& failure) {
            const std::scoped_lock lock(mutex);
            errors.push_back(failure);
        };
    }

    void open() {
        client = GameClient::open(options, error);
        ASSERT_NE(client, nullptr) << error.message;
    }

    /// Makes every request wait for its cancellation.
    void make_the_node_silent() {
        options.transport = [this](const HttpRequest& request) {
            ++requests;
            wait_until(request.is_cancelled);
            ++cancellations;
            return HttpResponse{0, "cancelled"};
        };
    }

    static void wait_until(const std::function<bool()>& condition) {
        const auto deadline = std::chrono::steady_clock::now() + std::chrono::minutes(2);
        while (!condition()) {
            ASSERT_LT(std::chrono::steady_clock::now(), deadline);
            std::this_thread::sleep_for(std::chrono::milliseconds(5));
        }
    }

    /// Returns the number of reports with a code, and the sum of their lost events.
    using Totals = std::pair<std::size_t, std::size_t>;
    Totals reported(ErrorCode code) {
        const std::scoped_lock lock(mutex);
        Totals totals;
        for (const Error& failure : errors) {
            if (failure.code == code) totals = {totals.first + 1, totals.second + failure.events};
        }
        return totals;
    }

    /// Returns the ids of the events on disk.
    std::multiset<std::string> queued_ids() const {
        std::multiset<std::string> ids;
        for (const std::string& name : directory.names()) {
            if (name.find(".queue") == std::string::npos) continue;
            const std::string file = directory.read(name);
            for (const auto line : detail::split_lines(file).valid)
                ids.insert(detail::Json::parse(line)["event_id"].string());
        }
        return ids;
    }

    ScratchDirectory directory;
    GameOptions options;
    Error error;
    std::atomic<int> requests{0};
    std::atomic<int> cancellations{0};
    std::mutex mutex;
    std::vector<Error> errors;
    std::unique_ptr<GameClient> client;
};

TEST_F(Client, AnInvalidOptionIsNamedAndCreatesNothing) {
    const auto failure_with = [&](auto field, auto value) {
        GameOptions changed = options;
        changed.*field = value;
        EXPECT_EQ(GameClient::open(changed, error), nullptr);
        EXPECT_EQ(error.code, ErrorCode::invalid_argument);
        return error.message;
    };
    EXPECT_EQ(failure_with(&GameOptions::directory, ""), "directory is required, and must be a path in UTF-8");
    EXPECT_EQ(failure_with(&GameOptions::ingest_key, "a\r\nb"), "ingest_key must consist of visible ASCII characters");
    EXPECT_EQ(failure_with(&GameOptions::locale, "\xff"), "locale is not valid UTF-8");
    EXPECT_EQ(failure_with(&GameOptions::send_interval_ms, 99), "send_interval_ms is 99; it must be at least 100");
    EXPECT_TRUE(directory.names().empty());
}

TEST_F(Client, ADirectoryServesSixteenClientsUntilTheirClose) {
    open();
    std::vector<std::unique_ptr<GameClient>> others(15);
    for (auto& other : others) other = GameClient::open(options, error);
    EXPECT_EQ(GameClient::open(options, error), nullptr);
    EXPECT_EQ(error.code, ErrorCode::storage);
    others.clear();

    client->close();
    const auto second = GameClient::open(options, error);
    ASSERT_NE(second, nullptr);
    EXPECT_EQ(second->anonymous_id(), client->anonymous_id());

    // The closed client must not touch the files of the next one.
    EXPECT_FALSE(client->record("late"));
    EXPECT_FALSE(client->opt_out());
    EXPECT_TRUE(second->flush());
    EXPECT_EQ(queued_ids().size(), 16U * 2 + 1);
}

TEST_F(Client, ASilentNodeBlocksNeitherTheWritesNorTheClose) {
    make_the_node_silent();
    open();
    client->flush();
    wait_until([&] { return requests == 1; });
    client->record("unflushed");
    wait_until([&] { return queued_ids().size() == 2; });

    client->close();
    EXPECT_EQ(cancellations, 1);
    EXPECT_EQ(client->pending(), 3U);
    EXPECT_TRUE(errors.empty());
}

TEST_F(Client, AnOptOutCancelsTheRequestInFlight) {
    make_the_node_silent();
    open();
    client->flush();
    wait_until([&] { return requests == 1; });
    EXPECT_TRUE(client->opt_out());
    wait_until([&] { return cancellations == 1; });
    client->close();
    EXPECT_EQ(requests, 1);
    EXPECT_EQ(directory.names(), (std::set<std::string>{"lock", "opted-out"}));
}

TEST_F(Client, ResumeEndsABackoff) {
    options.transport = [this](const HttpRequest&) {
        ++requests;
        return HttpResponse{429, R"({"error":{"code":"resource_exhausted","retry_after_ms":120000}})"};
    };
    open();
    client->flush();
    wait_until([&] { return reported(ErrorCode::unavailable).first == 1; });
    const auto start = std::chrono::steady_clock::now();
    client->resume();
    wait_until([&] { return requests == 2; });
    EXPECT_LT(std::chrono::steady_clock::now() - start, std::chrono::seconds(100));
    client->close();
    EXPECT_EQ(reported(ErrorCode::unavailable).first, 1U);
}

TEST_F(Client, AFailingDiskIsReportedOnceAndLosesNothingBeforeTheClose) {
    std::filesystem::create_directory(directory / "state.v1.new");
    open();
    client->record("step");
    EXPECT_FALSE(client->flush());
    EXPECT_FALSE(client->flush());
    EXPECT_EQ(client->pending(), 2U);

    std::filesystem::remove(directory / "state.v1.new");
    EXPECT_TRUE(client->flush());
    EXPECT_EQ(queued_ids().size(), 2U);
    wait_until([&] { return reported(ErrorCode::storage).first > 0; });
    EXPECT_EQ(reported(ErrorCode::storage), Totals(1, 0));

    std::filesystem::create_directory(directory / "state.v1.new");
    client->login("ann");
    client->close();
    EXPECT_EQ(reported(ErrorCode::storage), Totals(3, 1));
}

TEST_F(Client, ABlockedCallbackBoundsTheReportsButLosesNoCount) {
    std::promise<void> gate;
    options.on_error = [collect = options.on_error, opened = gate.get_future().share()](const Error& failure) {
        opened.wait();
        collect(failure);
    };
    open();
    for (int count = 0; count < 1000; ++count) client->record("");
    EXPECT_TRUE(client->flush());
    gate.set_value();
    client->close();
    EXPECT_LE(reported(ErrorCode::invalid_argument).first, 66U);
    EXPECT_EQ(reported(ErrorCode::invalid_argument).second, 1000U);
}

TEST_F(Client, ACallbackMayCloseTheClient) {
    std::atomic<bool> is_called{false};
    options.on_token_needed = [&](GameClient& caller, const std::string& player_id, const std::string&) {
        caller.set_token(player_id, "token");
        is_called = true;
        caller.close();
    };
    open();
    client->login("ann");
    client->resume();
    wait_until([&] { return is_called.load(); });
    client.reset();
    EXPECT_EQ(queued_ids().size(), 2U);
}

TEST_F(Client, ConcurrentCallsQueueEachEventOnce) {
    open();
    std::vector<std::thread> threads;
    threads.reserve(4);
    for (int thread = 0; thread < 4; ++thread) {
        threads.emplace_back([&] {
            for (int step = 0; step < 500; ++step) {
                EXPECT_TRUE(client->record("step", {{"i", step}}));
                if (step % 100 != 0) continue;
                client->login("ann", "token");
                client->flush();
                client->resume();
            }
        });
    }
    for (std::thread& thread : threads) thread.join();
    client->close();

    const auto ids = queued_ids();
    EXPECT_EQ(ids.size(), 2002U);
    EXPECT_EQ(std::set<std::string>(ids.begin(), ids.end()).size(), 2002U);
    EXPECT_EQ(client->pending(), 2002U);
}

TEST_F(Client, AnOptOutDuringOtherCallsLeavesNoData) {
    open();
    std::atomic<bool> is_done{false};
    std::thread game([&] {
        while (!is_done) {
            client->record("step");
            client->login("ann", "token");
            client->pause();
            client->logout();
            std::this_thread::sleep_for(std::chrono::milliseconds(1));
        }
    });
    for (int round = 0; round < 20; ++round) {
        client->opt_in();
        client->flush();
        EXPECT_TRUE(client->opt_out());
        EXPECT_EQ(directory.names(), (std::set<std::string>{"lock", "opted-out"}));
        EXPECT_EQ(client->pending(), 0U);
    }
    is_done = true;
    game.join();
}

}  // namespace galoo
