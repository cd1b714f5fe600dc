// The forward jumps of the client clock in one run.
//
// A jump is either sleep or a change of the device's clock. Only a change alters the clock's error, which the node's
// responses reveal. Events from before a change are then moved by it, so that the node's correction restores them.
#pragma once

#include <cstddef>
#include <cstdint>
#include <cstdlib>
#include <optional>
#include <vector>

namespace galoo::detail {

class ClockJumps {
public:
    /// The node ignores a smaller error of the clock.
    static constexpr std::int64_t jump_ms_min = 60'000;

    void add(std::int64_t from_ms, std::int64_t size_ms) { push(unexplained_, {from_ms + tolerance_ms, size_ms}); }

    /// Returns whether no event may be sent before `measure` has explained a jump.
    [[nodiscard]] bool needs_node_time() const { return !unexplained_.empty(); }

    /// Notes the node's time at a request. If that is 0, all jumps count as sleep.
    void measure(std::int64_t sent_at_ms, std::int64_t node_ms) {
        if (!unexplained_.empty() && unexplained_.back().at_ms > sent_at_ms) return;
        std::int64_t change_ms = node_ms == 0 ? 0 : change_of(sent_at_ms - node_ms);
        for (; !unexplained_.empty() && change_ms > tolerance_ms; unexplained_.pop_back()) {
            const Jump jump = unexplained_.back();
            push(changes_, {jump.at_ms, change_ms > jump.size_ms - tolerance_ms ? jump.size_ms : change_ms});
            change_ms -= jump.size_ms;
        }
        unexplained_.clear();
        error_ms_ = node_ms == 0 ? std::nullopt : std::optional(sent_at_ms - node_ms);
    }

    /// Returns the time that an event would have if the clock had always had its present error.
    [[nodiscard]] std::int64_t correct(std::int64_t time_ms) const {
        std::int64_t corrected_ms = time_ms;
        for (const Jump& change : changes_) corrected_ms += time_ms < change.at_ms ? change.size_ms : 0;
        return corrected_ms;
    }

private:
    /// A measured error includes the latency of its request.
    static constexpr std::int64_t tolerance_ms = 30'000;
    static constexpr std::size_t jumps_max = 16;

    struct Jump {
        /// A time within the jump, which separates the events before and after it.
        std::int64_t at_ms;
        std::int64_t size_ms;
    };

    static void push(std::vector<Jump>& jumps, Jump jump) {
        if (jumps.size() == jumps_max) jumps.erase(jumps.begin());
        jumps.push_back(jump);
    }

    [[nodiscard]] std::int64_t change_of(std::int64_t error_ms) const {
        if (error_ms_) return error_ms - *error_ms_;
        // Without an earlier measurement, only an error as large as the jumps shows that the clock was right before.
        std::int64_t total_ms = 0;
        for (const Jump& jump : unexplained_) total_ms += jump.size_ms;
        return std::abs(error_ms - total_ms) < tolerance_ms ? total_ms : 0;
    }

    std::vector<Jump> unexplained_;
    std::vector<Jump> changes_;
    std::optional<std::int64_t> error_ms_;
};

}  // namespace galoo::detail
