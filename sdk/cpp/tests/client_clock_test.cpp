#include "client_clock.h"

#include <gtest/gtest.h>

namespace galoo::detail {

constexpr std::int64_t start_ms = 1'800'000'000'000;
constexpr std::int64_t month_ms = std::int64_t{30} * 86'400'000;

TEST(ClientClock, OnlyLargeJumpsAreCancelled) {
    const auto after_jump = [](std::int64_t jump_ms) {
        ClientClock clock({start_ms, 0}, 0, 0);
        clock.read({start_ms + 500 + jump_ms, 500});
        return clock.read({start_ms + 1000 + jump_ms, 1000}) - start_ms - 1000;
    };
    EXPECT_EQ(after_jump(-10'000), -10'000);
    EXPECT_EQ(after_jump(-10'001), 0);
    EXPECT_EQ(after_jump(month_ms), month_ms);
    EXPECT_EQ(after_jump(month_ms + 1), 0);
}

TEST(ClockJumps, OnlyThePartOfAJumpThatChangesTheErrorMovesEarlierEvents) {
    constexpr std::int64_t hour_ms = 3'600'000;
    // The clock is an hour ahead, and then jumps by five hours.
    const auto correction = [&](std::int64_t slept_ms) {
        ClockJumps jumps;
        jumps.measure(start_ms, start_ms - hour_ms);
        jumps.add(start_ms, 5 * hour_ms);
        jumps.measure(start_ms, start_ms - hour_ms);
        EXPECT_TRUE(jumps.needs_node_time());
        jumps.measure(start_ms + (5 * hour_ms), start_ms - hour_ms + slept_ms);
        EXPECT_EQ(jumps.correct(start_ms + (5 * hour_ms)), start_ms + (5 * hour_ms));
        return jumps.correct(start_ms) - start_ms;
    };
    EXPECT_EQ(correction(900), 5 * hour_ms);
    EXPECT_EQ(correction(2 * hour_ms), 3 * hour_ms);
    EXPECT_EQ(correction((5 * hour_ms) - 900), 0);
}

TEST(ClientClock, TheStartReachesTheNewestEventAndLeaves1970) {
    EXPECT_EQ(ClientClock({start_ms, 0}, -7, start_ms - 100).offset_ms(), -7);
    EXPECT_EQ(ClientClock({start_ms, 0}, -7, start_ms + 100).offset_ms(), 100);
    EXPECT_EQ(ClientClock({5, 0}, 0, 0).read({6, 1}), 1'000'000'000'001);
}

}  // namespace galoo::detail
