#include "recorder.h"

#include <algorithm>
#include <cassert>

#include "json.h"
#include "text.h"

namespace galoo::detail {
namespace {

/// The default `session_gap` of the game metrics.
constexpr std::int64_t session_gap_ms = std::int64_t{30} * 60 * 1000;
/// The time between the events that bridge a longer gap in a session.
constexpr std::int64_t idle_step_ms = std::int64_t{25} * 60 * 1000;
/// A game that runs this long without an event has been abandoned.
constexpr std::int64_t idle_ms_max = std::int64_t{2} * 60 * 60 * 1000;
/// The bounds of the time for which a session's start is held.
constexpr std::int64_t hold_ms_min = 1000;
constexpr std::int64_t hold_ms_max = 10'000;

Failure validate_event(std::string_view type, const Properties& properties) {
    if (auto failure = validate_name("the event type", type)) return failure;
    if (starts_with(type, "galoo."))
        return "the event type " + to_json(type) + " is reserved, like all with \"galoo.\"";
    if (!properties.error().empty()) return "event " + to_json(type) + ": " + properties.error();
    return std::nullopt;
}

}  // namespace

Recorder::Recorder(Environment environment, State state, std::int64_t newest_event_ms)
    : environment_(std::move(environment)),
      automatic_{{to_json("session_id"), ""},
                 {to_json("platform"), to_json(environment_.platform)},
                 {to_json("build"), to_json(environment_.build)},
                 {to_json("locale"), to_json(environment_.locale)}},
      state_(std::move(state)),
      // The offset only serves queued events, so an empty queue returns the client to the device's clock.
      clock_(environment_.read_clocks(), newest_event_ms == 0 ? 0 : state_.clock_offset_ms, newest_event_ms),
      previous_ms_(newest_event_ms) {
    state_.clock_offset_ms = clock_.offset_ms();
}

bool Recorder::record(std::string_view type, const Properties& properties) {
    if (auto failure = validate_event(type, properties)) {
        environment_.report({ErrorCode::invalid_argument, std::move(*failure), 1});
        return false;
    }
    const std::int64_t time_ms = now_ms();
    const bool needs_session = !has_session(time_ms);
    if (!reserve(needs_session ? 2 : 1)) return false;
    if (needs_session) open_session(time_ms);
    append_in_session(type, properties, time_ms);
    if (!properties.non_finite_name_.empty()) {
        const std::string place = to_json(properties.non_finite_name_) + " of " + to_json(type);
        environment_.report(
            {ErrorCode::invalid_argument, "NaN or an infinity in " + place + " was recorded as null", 0});
    }
    return true;
}

void Recorder::start_session() {
    const std::int64_t time_ms = now_ms();
    if (!has_session(time_ms) && reserve(1)) open_session(time_ms);
}

void Recorder::release_start() {
    if (!held_start_) return;
    append("login", {}, held_start_->time_ms);
    held_start_.reset();
    is_delivery_due_ = true;
}

void Recorder::tick() {
    const std::int64_t time_ms = now_ms();
    if (!is_paused_ && has_session(time_ms)) running_ms_ = time_ms;
    if (held_start_ && clock_.monotonic_ms() >= held_start_->deadline_ms) release_start();
}

void Recorder::pause() {
    const std::int64_t time_ms = now_ms();
    if (has_session(time_ms) && reserve(1)) append_in_session("pause", {}, time_ms);
    is_paused_ = true;
}

void Recorder::end_session() {
    release_start();
    const std::int64_t time_ms = now_ms();
    if (has_session(time_ms) && reserve(1)) append_in_session("logout", {}, time_ms);
    session_id_.clear();
}

void Recorder::login(std::string_view player_id) {
    assert(!state_.anonymous_id.empty());
    if (player_id != state_.player_id) {
        logout();
        state_.player_id = player_id;
        if (!state_.is_unused) {
            if (state_.merges.size() == merges_max) state_.merges.erase(state_.merges.begin());
            state_.merges.push_back({state_.anonymous_id, state_.player_id});
        }
        start_session();
    }
    release_start();
}

void Recorder::logout() {
    if (state_.player_id.empty()) return;
    // A session whose start is still held has no event of this player, so it passes to the next id.
    if (!held_start_) end_session();
    state_.player_id.clear();
    // The old id belongs to the player for good, so the device's next user needs another.
    create_anonymous_id();
}

void Recorder::remove_merge(const std::string& anonymous_id) {
    auto& merges = state_.merges;
    const auto is_removed = [&](const Merge& merge) { return merge.anonymous_id == anonymous_id; };
    merges.erase(std::remove_if(merges.begin(), merges.end(), is_removed), merges.end());
}

void Recorder::clear() {
    state_ = State{"", "", {}, clock_.offset_ms()};
    session_id_.clear();
    held_start_.reset();
    previous_id_.clear();
    buffer_.clear();
    buffered_ = 0;
}

void Recorder::take_events(std::deque<Event>& events) {
    assert(events.empty());
    buffer_.swap(events);
}

void Recorder::release(std::size_t count) {
    assert(count + buffer_.size() <= buffered_);
    buffered_ -= count;
}

std::int64_t Recorder::sent_at_ms() {
    // The node does not correct an event that is dated after the sending time.
    return std::max(now_ms(), previous_ms_);
}

ClockJumps& Recorder::clock_jumps() {
    now_ms();
    return clock_.jumps();
}

std::int64_t Recorder::now_ms() {
    const std::int64_t time_ms = clock_.read(environment_.read_clocks());
    state_.clock_offset_ms = clock_.offset_ms();
    return time_ms;
}

std::string Recorder::random_id() const {
    std::string id;
    for (int word = 0; word < 4; ++word) id += to_hex(environment_.random());
    return id;
}

bool Recorder::has_session(std::int64_t time_ms) const {
    const std::int64_t idle_ms = time_ms - (held_start_ ? held_start_->time_ms : previous_ms_);
    return !session_id_.empty() && time_ms - running_ms_ < session_gap_ms && idle_ms < idle_ms_max;
}

bool Recorder::reserve(std::size_t count) const {
    if (buffered() + count <= buffer_events_max) return true;
    environment_.report({ErrorCode::queue_full, "the buffer is full: 10000 events are not on disk yet", 1});
    return false;
}

void Recorder::create_anonymous_id() {
    state_.anonymous_id = std::string(anonymous_id_prefix) + random_id();
    state_.is_unused = true;
}

void Recorder::open_session(std::int64_t time_ms) {
    // The device may have slept since the previous session started.
    release_start();
    if (state_.anonymous_id.empty()) create_anonymous_id();
    session_id_ = random_id();
    session_events_ = 0;
    automatic_.front().second = to_json(session_id_);
    running_ms_ = time_ms;
    const std::int64_t hold_ms = std::clamp(environment_.send_interval_ms, hold_ms_min, hold_ms_max);
    held_start_ = HeldStart{time_ms, clock_.monotonic_ms() + hold_ms};
}

void Recorder::append_in_session(std::string_view type, const Properties& properties, std::int64_t time_ms) {
    release_start();
    // The game metrics would end the session at this gap, unless a logout follows, which a kill prevents.
    while (time_ms - previous_ms_ >= session_gap_ms && buffered_ + 1 < buffer_events_max) {
        append("pause", {{"idle", true}}, previous_ms_ + idle_step_ms);
    }
    append(type, properties, time_ms);
    running_ms_ = time_ms;
}

void Recorder::append(std::string_view type, const Properties& properties, std::int64_t time_ms) {
    const std::string& id = state_.player_id.empty() ? state_.anonymous_id : state_.player_id;
    if (id != previous_id_) {
        // A merge orders the events of two ids only by their times, so these must differ.
        if (!previous_id_.empty()) ++previous_ms_;
        previous_id_ = id;
    }
    previous_ms_ = std::max(previous_ms_, time_ms);
    if (state_.player_id.empty()) state_.is_unused = false;

    std::string json;
    // This avoids a second allocation unless the automatic properties are unusually long.
    json.reserve(288 + id.size() + type.size() + properties.members_.size());
    json += R"({"player_id":)";
    append_quoted(json, id);
    json += R"(,"event_type":)";
    append_quoted(json, type);
    json += R"(,"event_time_ms":)";
    json += std::to_string(previous_ms_);
    json += R"(,"event_id":")";
    json += session_id_;
    json += '-';
    json += std::to_string(++session_events_);
    json += R"(","properties":{)";
    json += properties.members_;
    for (const auto& [name, value] : automatic_) {
        if (properties.contains(name)) continue;
        json += name;
        json += ':';
        json += value;
        json += ',';
    }
    json.back() = '}';
    json += '}';

    buffer_.push_back({id, std::move(json)});
    ++buffered_;
}

}  // namespace galoo::detail
