// Turns the game's calls into buffered events: ids, sessions, times and automatic properties.
//
// It has no I/O, thread or clock of its own, and its owner serializes the calls.
#pragma once

#include <galoo/error.h>
#include <galoo/properties.h>

#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "client_clock.h"
#include "state.h"

namespace galoo::detail {

constexpr std::size_t buffer_events_max = 10'000;

/// Passes an error on to the game. It never calls back into the client, so it may run under any lock.
using Reporter = std::function<void(Error)>;

struct Event {
    /// The player or the anonymous id.
    std::string player_id;
    std::string json;
};

class Recorder {
public:
    struct Environment {
        std::string platform;
        std::string build;
        std::string locale;
        std::function<ClockReading()> read_clocks;
        std::function<std::uint32_t()> random;
        Reporter report;
        /// A session's start is held for this time, within bounds.
        std::int64_t send_interval_ms = 0;
    };

    /// Starts without a session. `newest_event_ms` is the time of the newest queued event, or 0 if there is none.
    Recorder(Environment environment, State state, std::int64_t newest_event_ms);

    /// Buffers an event, after `login` if no session is open. Reports an invalid event or a full buffer.
    bool record(std::string_view type, const Properties& properties);
    /// Starts a session if none is open. Its `login` is held, because a player may log in next.
    void start_session();
    /// Buffers a held `login` for the current id.
    void release_start();
    /// Returns whether a session's start has been released since the previous call, so that a delivery is due.
    bool take_delivery_request() { return std::exchange(is_delivery_due_, false); }
    /// Notes that the game is running, which keeps a session open. The owner calls it every second.
    void tick();
    /// Records `pause` if a session is open. Until `resume`, only events keep a session open.
    void pause();
    void resume() { is_paused_ = false; }
    /// Records `logout` and ends the session, if one is open.
    void end_session();

    /// `player_id` is valid.
    void login(std::string_view player_id);
    void logout();
    void note_token() { state_.has_tokens = true; }
    void remove_merge(const std::string& anonymous_id);
    /// Discards the ids, the session and the buffer, also the events that `take_events` has returned.
    void clear();

    /// Moves the buffered events to the empty `events`. They count against the buffer's limit until `release`.
    void take_events(std::deque<Event>& events);
    void release(std::size_t count);
    [[nodiscard]] std::size_t buffered() const { return buffered_ + (held_start_ ? 1 : 0); }

    /// Returns the value of `Galoo-Sent-At-Ms`.
    std::int64_t sent_at_ms();
    /// Returns the jumps of the clock up to the present.
    ClockJumps& clock_jumps();
    [[nodiscard]] const State& state() const { return state_; }

private:
    struct HeldStart {
        std::int64_t time_ms;
        /// The time of the release, on the monotonic clock.
        std::int64_t deadline_ms;
    };

    std::int64_t now_ms();
    std::string random_id() const;
    [[nodiscard]] bool has_session(std::int64_t time_ms) const;
    /// Returns whether the buffer has space for `count` events, and otherwise reports the loss of one.
    bool reserve(std::size_t count) const;
    void create_anonymous_id();
    void open_session(std::int64_t time_ms);
    void append_in_session(std::string_view type, const Properties& properties, std::int64_t time_ms);
    void append(std::string_view type, const Properties& properties, std::int64_t time_ms);

    Environment environment_;
    /// The quoted names and values of the automatic properties. The first is `session_id`.
    std::vector<std::pair<std::string, std::string>> automatic_;
    State state_;
    ClientClock clock_;

    /// Empty if the session has been ended. It may also have expired.
    std::string session_id_;
    std::uint64_t session_events_ = 0;
    std::optional<HeldStart> held_start_;
    bool is_delivery_due_ = false;
    /// The time of the session's latest event, or of its latest tick in the foreground.
    std::int64_t running_ms_ = 0;
    bool is_paused_ = false;
    /// The time of the newest event, also of an earlier run, and the id of this run's newest event.
    std::int64_t previous_ms_;
    std::string previous_id_;

    std::deque<Event> buffer_;
    std::size_t buffered_ = 0;
};

}  // namespace galoo::detail
