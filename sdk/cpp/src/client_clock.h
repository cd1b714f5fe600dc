// The client clock: the device's clock plus an offset that cancels changes of the device's clock.
//
// The node corrects a wrong clock only if its error is the same when an event is recorded and when it is sent.
#pragma once

#include <algorithm>
#include <cstdint>

#include "clock_jumps.h"

namespace galoo::detail {

/// The device's clock, in Unix milliseconds, and a monotonic clock at the same moment.
struct ClockReading {
    std::int64_t device_ms = 0;
    std::int64_t monotonic_ms = 0;
};

class ClientClock {
public:
    /// Starts with `offset_ms`, which grows as far as needed for the clock to reach the newest queued event.
    ClientClock(ClockReading now, std::int64_t offset_ms, std::int64_t newest_event_ms)
        : offset_ms_(std::max(offset_ms, std::max(newest_event_ms, time_ms_min) - now.device_ms)),
          previous_ms_(now.device_ms + offset_ms_),
          previous_monotonic_ms_(now.monotonic_ms) {}

    /// Returns the client clock in Unix milliseconds.
    std::int64_t read(ClockReading now) {
        const std::int64_t expected_ms = previous_ms_ + (now.monotonic_ms - previous_monotonic_ms_);
        const std::int64_t jump_ms = now.device_ms + offset_ms_ - expected_ms;
        if (jump_ms < -backward_ms_max || jump_ms > forward_ms_max) {
            offset_ms_ -= jump_ms;
        } else if (jump_ms > ClockJumps::jump_ms_min) {
            jumps_.add(expected_ms, jump_ms);
        }
        previous_ms_ = now.device_ms + offset_ms_;
        previous_monotonic_ms_ = now.monotonic_ms;
        return previous_ms_;
    }

    [[nodiscard]] std::int64_t offset_ms() const { return offset_ms_; }
    /// Returns the monotonic clock at the latest reading.
    [[nodiscard]] std::int64_t monotonic_ms() const { return previous_monotonic_ms_; }
    /// Returns the smaller jumps forward, which the offset does not cancel.
    ClockJumps& jumps() { return jumps_; }

private:
    /// The node rejects some earlier times, because they look like seconds.
    static constexpr std::int64_t time_ms_min = 1'000'000'000'000;
    static constexpr std::int64_t backward_ms_max = 10'000;
    /// A smaller jump forward may be sleep, during which some monotonic clocks stop.
    static constexpr std::int64_t forward_ms_max = std::int64_t{30} * 24 * 60 * 60 * 1000;

    std::int64_t offset_ms_;
    std::int64_t previous_ms_;
    std::int64_t previous_monotonic_ms_;
    ClockJumps jumps_;
};

}  // namespace galoo::detail
