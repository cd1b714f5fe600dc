#include "queue.h"

#include <algorithm>
#include <cassert>

#include "files.h"
#include "json.h"
#include "line.h"

namespace galoo::detail {
namespace {

std::string segment_name(std::int64_t number) {
    constexpr std::size_t digits_min = 10;
    const std::string digits = std::to_string(number);
    return std::string(digits_min - std::min(digits_min, digits.size()), '0') + digits + ".v1.queue";
}

}  // namespace

Queue::Queue(std::string directory, std::uint64_t bytes_max, Reporter report)
    : directory_(std::move(directory)), bytes_max_(bytes_max), report_(std::move(report)) {}

Failure Queue::adopt(const std::string& other) {
    const Queue source(other, bytes_max_, report_);
    std::vector<std::int64_t> own;
    std::vector<std::int64_t> numbers;
    if (auto failure = list_numbers(own)) return failure;
    if (auto failure = source.list_numbers(numbers)) return failure;
    std::int64_t last = own.empty() ? 0 : own.back();
    for (const std::int64_t number : numbers) {
        if (auto failure = rename_file(source.path_of(number), path_of(++last))) return failure;
    }
    return std::nullopt;
}

Failure Queue::load() {
    std::vector<std::int64_t> numbers;
    if (auto failure = list_numbers(numbers)) return failure;
    for (const std::int64_t number : numbers) load_segment(number);
    if (!numbers.empty()) next_number_ = numbers.back() + 1;
    // This build of the game may have a smaller limit than the previous one.
    enforce_limit();
    return std::nullopt;
}

void Queue::load_segment(std::int64_t number) {
    std::optional<std::string> file;
    if (auto failure = read_file(path_of(number), file)) report_({ErrorCode::storage, std::move(*failure), 0});
    if (!file) return;

    // The last event has the segment's id and its newest time, so the others need not be parsed.
    Lines lines = split_lines(*file);
    std::string player_id;
    while (!lines.valid.empty()) {
        const Json event = Json::parse(lines.valid.back());
        const auto time_ms = event["event_time_ms"].integer();
        player_id = event["player_id"].string();
        if (time_ms && !player_id.empty()) {
            newest_loaded_ms_ = std::max(newest_loaded_ms_, *time_ms);
            break;
        }
        lines.valid.pop_back();
        ++lines.corrupt;
    }
    segments_.push_back({number, std::move(player_id), lines.valid.size(), file->size(), lines.corrupt, true});
    if (lines.valid.empty()) remove(number);
}

Failure Queue::append(std::deque<Event>& events) {
    while (!events.empty()) {
        const auto fits = [](const Segment& segment, std::size_t added_bytes, const Event& event) {
            return !segment.is_sealed && segment.player_id == event.player_id &&
                   segment.bytes + added_bytes + line_overhead_bytes + event.json.size() <= segment_bytes_max;
        };
        if (segments_.empty() || !fits(segments_.back(), 0, events.front())) {
            segments_.push_back({next_number_++, events.front().player_id, 0, 0, 0, false});
        }

        Segment& segment = segments_.back();
        std::string lines;
        auto end = events.begin();
        for (; end != events.end() && fits(segment, lines.size(), *end); ++end) append_line(lines, end->json);
        assert(!lines.empty() && "the limits of an event keep it below the size of a segment");

        if (auto failure = append_file(path_of(segment.number), segment.bytes, lines)) {
            // If the write could not be undone, a torn line would corrupt the next one.
            segment.is_sealed = true;
            if (segment.events == 0) segments_.pop_back();
            return failure;
        }
        segment.bytes += lines.size();
        segment.events += static_cast<std::size_t>(end - events.begin());
        events.erase(events.begin(), end);
        enforce_limit();
    }
    return std::nullopt;
}

std::optional<Batch> Queue::read(std::int64_t number) {
    const auto segment = find(number);
    assert(segment != segments_.end());
    std::optional<std::string> file;
    if (auto failure = read_file(path_of(number), file)) {
        report_({ErrorCode::storage, std::move(*failure), 0});
        return std::nullopt;
    }
    segment->is_sealed = true;

    // The file may have been truncated or deleted since it was written, which leaves no corrupt line to count.
    const Lines lines = file ? split_lines(*file) : Lines();
    segment->corrupt_lines += segment->events - std::min(segment->events, lines.valid.size());
    segment->events = lines.valid.size();
    if (segment->events <= segment->delivered_events) {
        remove(number);
        return std::nullopt;
    }

    Batch batch{"", segment->events - segment->delivered_events};
    for (std::size_t index = segment->delivered_events; index < segment->events; ++index) {
        batch.body.append(lines.valid[index]).push_back('\n');
    }
    return batch;
}

void Queue::acknowledge(std::int64_t number, std::size_t count) {
    const auto segment = find(number);
    if (segment == segments_.end()) return;
    segment->delivered_events += count;
    if (segment->delivered_events >= segment->events) remove(number);
}

void Queue::remove(std::int64_t number) {
    const auto segment = find(number);
    if (segment == segments_.end()) return;
    if (segment->corrupt_lines > 0) {
        report_({ErrorCode::corrupt, "skipped corrupt or missing lines of " + path_of(number), segment->corrupt_lines});
    }
    segments_.erase(segment);
    // The next run sends a remaining file again, and the node drops the duplicates.
    if (auto failure = remove_file(path_of(number))) report_({ErrorCode::storage, std::move(*failure), 0});
}

Failure Queue::clear() {
    segments_.clear();
    std::vector<std::int64_t> numbers;
    Failure first_failure = list_numbers(numbers);
    for (const std::int64_t number : numbers) {
        Failure failure = remove_file(path_of(number));
        if (!first_failure) first_failure = std::move(failure);
    }
    return first_failure;
}

std::size_t Queue::events() const {
    std::size_t count = 0;
    for (const Segment& segment : segments_) count += segment.events;
    return count;
}

std::string Queue::path_of(std::int64_t number) const { return directory_ + "/" + segment_name(number); }

Failure Queue::list_numbers(std::vector<std::int64_t>& numbers) const {
    std::vector<std::string> names;
    Failure failure = list_directory(directory_, names);
    for (const std::string& name : names) {
        const auto number = parse_integer(std::string_view(name).substr(0, name.find('.')));
        if (number && *number >= 0 && name == segment_name(*number)) numbers.push_back(*number);
    }
    std::sort(numbers.begin(), numbers.end());
    return failure;
}

std::deque<Segment>::iterator Queue::find(std::int64_t number) {
    return std::find_if(segments_.begin(), segments_.end(),
                        [&](const Segment& segment) { return segment.number == number; });
}

void Queue::enforce_limit() {
    std::uint64_t bytes = 0;
    for (const Segment& segment : segments_) bytes += segment.bytes;
    std::size_t lost = 0;
    while (bytes > bytes_max_) {
        bytes -= segments_.front().bytes;
        lost += segments_.front().events;
        remove(segments_.front().number);
    }
    if (lost == 0) return;
    const std::string limit = std::to_string(bytes_max_);
    report_({ErrorCode::queue_full, "deleted the oldest events, because queue_bytes_max is " + limit, lost});
}

}  // namespace galoo::detail
