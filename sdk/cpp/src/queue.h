// The events on disk. A segment is the file `NUMBER.v1.queue`, with one event's JSON per line (see line.h).
//
// A segment has the events of one id and one run, in the order of their times, and is sent as one batch unless a
// proxy refuses that. The owner serializes the calls.
#pragma once

#include <cstddef>
#include <cstdint>
#include <deque>
#include <optional>
#include <string>

#include "recorder.h"
#include "text.h"

namespace galoo::detail {

constexpr std::size_t segment_bytes_max = std::size_t{64} << 10;

struct Segment {
    std::int64_t number = 0;
    std::string player_id;
    std::size_t events = 0;
    std::size_t bytes = 0;
    /// These are reported when the segment is deleted, so that a restart does not report them again.
    std::size_t corrupt_lines = 0;
    /// Whether nothing may be appended, because the segment has been sent, is from an earlier run or may be torn.
    bool is_sealed = false;
    /// The number of its first events that this run has delivered, in batches smaller than the segment.
    std::size_t delivered_events = 0;
};

/// Events of one segment, as newline-delimited JSON.
struct Batch {
    std::string body;
    std::size_t events = 0;
};

class Queue {
public:
    Queue(std::string directory, std::uint64_t bytes_max, Reporter report);

    /// Moves the segments of another directory here. It precedes `load`.
    Failure adopt(const std::string& other);
    /// Finds the segments of earlier runs. An unreadable one is reported and left for the next run.
    Failure load();
    /// Returns the time of the newest event that `load` found, or 0.
    [[nodiscard]] std::int64_t newest_loaded_ms() const { return newest_loaded_ms_; }

    /// Writes events and removes them from `events`, so the unwritten ones remain after a failure.
    ///
    /// It deletes and reports the oldest segments if the queue exceeds its limit.
    Failure append(std::deque<Event>& events);
    /// Seals a segment and reads its undelivered events. Returns nothing, after a report, if it is unreadable or has no
    /// valid event left.
    std::optional<Batch> read(std::int64_t number);
    /// Notes the delivery of a segment's next `count` events, and deletes it after the last.
    void acknowledge(std::int64_t number, std::size_t count);
    /// Deletes a segment, unless that has already happened.
    void remove(std::int64_t number);
    /// Deletes all segments without a report, also those that `load` has not found.
    Failure clear();

    /// The oldest is first.
    [[nodiscard]] const std::deque<Segment>& segments() const { return segments_; }
    [[nodiscard]] std::size_t events() const;

private:
    [[nodiscard]] std::string path_of(std::int64_t number) const;
    Failure list_numbers(std::vector<std::int64_t>& numbers) const;
    std::deque<Segment>::iterator find(std::int64_t number);
    void load_segment(std::int64_t number);
    void enforce_limit();

    std::string directory_;
    std::uint64_t bytes_max_;
    Reporter report_;
    std::deque<Segment> segments_;
    /// A run never reuses a number, so a late response cannot delete another segment than its own.
    std::int64_t next_number_ = 1;
    std::int64_t newest_loaded_ms_ = 0;
};

}  // namespace galoo::detail
