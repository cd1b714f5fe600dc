#include "store.h"

#include <cassert>

namespace galoo::detail {
namespace {

constexpr const char* lock_name = "/lock";
constexpr const char* state_name = "/state.v1";
constexpr const char* new_state_name = "/state.v1.new";
constexpr const char* opted_out_name = "/opted-out";
constexpr const char* copy_prefix = "copy-";
constexpr int copies_max = 16;

}  // namespace

Store::Store(std::string directory, std::uint64_t queue_bytes_max, Reporter report)
    : directory_(std::move(directory)),
      queue_bytes_max_(queue_bytes_max),
      report_(std::move(report)),
      queue_(directory_, queue_bytes_max, report_) {}

Failure Store::load(State& state) {
    if (auto failure = lock_free_directory()) return failure;

    // An unreadable file fails the start. Treating it as missing would ignore an opt-out or replace the ids.
    std::optional<std::string> file;
    if (auto failure = read_file(directory_ + opted_out_name, file)) return failure;
    is_opted_out_ = file.has_value();
    if (is_opted_out_) {
        // A crash may have interrupted the deletion.
        Failure failure = delete_data();
        is_opt_out_complete_ = !failure;
        if (failure) report_({ErrorCode::storage, std::move(*failure), 0});
        return std::nullopt;
    }

    if (auto failure = read_file(directory_ + state_name, file)) return failure;
    if (file) {
        if (auto decoded = State::decode(*file)) {
            state = std::move(*decoded);
            written_state_ = std::move(*file);
        } else {
            report_({ErrorCode::corrupt, directory_ + state_name + " is corrupt, so the device gets a new anonymous id",
                     0});
        }
    }
    // The first copy takes over the events that further copies have left. Those that still run hold their locks.
    for (const std::string& copy : is_first_copy_ ? copy_directories() : std::vector<std::string>()) {
        File copy_lock;
        if (lock_file(copy + lock_name, copy_lock)) continue;
        if (auto failure = queue_.adopt(copy)) report_({ErrorCode::storage, std::move(*failure), 0});
    }
    return queue_.load();
}

Failure Store::lock_free_directory() {
    Failure first_failure = lock_file(directory_ + lock_name, lock_);
    for (int copy = 2; !lock_ && copy <= copies_max; ++copy) {
        std::string own = directory_ + "/" + copy_prefix + std::to_string(copy);
        if (prepare_directory(own) || lock_file(own + lock_name, lock_)) continue;
        is_first_copy_ = false;
        queue_ = Queue(own, queue_bytes_max_, report_);
    }
    if (lock_) return std::nullopt;
    return first_failure;
}

std::vector<std::string> Store::copy_directories() const {
    // The queue's own listing reports a failure.
    std::vector<std::string> names;
    list_directory(directory_, names);
    std::vector<std::string> paths;
    for (const std::string& name : names) {
        const std::string_view prefix = copy_prefix;
        if (starts_with(name, prefix) && parse_integer(std::string_view(name).substr(prefix.size()))) {
            paths.push_back(directory_ + "/" + name);
        }
    }
    return paths;
}

bool Store::has_foreign_opt_out() const {
    std::optional<std::string> file;
    return !is_opted_out_ && !read_file(directory_ + opted_out_name, file) && file;
}

Failure Store::write(const State& state, std::deque<Event>& events) {
    assert(is_locked() && !is_opted_out_);
    std::string encoded = state.encode();
    if (is_first_copy_ && encoded != written_state_) {
        if (auto failure = append_file(directory_ + new_state_name, 0, encoded)) return failure;
        if (auto failure = rename_file(directory_ + new_state_name, directory_ + state_name)) return failure;
        written_state_ = std::move(encoded);
    }
    return queue_.append(events);
}

Failure Store::opt_out() {
    assert(is_locked());
    if (is_opt_out_complete_) return std::nullopt;

    // A retry must not rewrite an existing file, because undoing a failed write would delete it.
    const auto store_choice = [&]() -> Failure {
        std::optional<std::string> file;
        if (auto failure = read_file(directory_ + opted_out_name, file)) return failure;
        return file ? std::nullopt : append_file(directory_ + opted_out_name, 0, "");
    };
    is_opted_out_ = true;
    const bool is_stored = !store_choice();
    Failure failure = delete_data();
    // On a full disk, the deletion has freed space.
    if (!is_stored) {
        if (auto second_failure = store_choice()) return second_failure;
    }
    is_opt_out_complete_ = !failure;
    return failure;
}

Failure Store::opt_in() {
    assert(is_locked() && is_opted_out_);
    if (auto failure = delete_data()) return failure;
    if (auto failure = remove_file(directory_ + opted_out_name)) return failure;
    is_opted_out_ = false;
    is_opt_out_complete_ = false;
    return std::nullopt;
}

Failure Store::delete_data() {
    written_state_.clear();
    Failure first_failure = queue_.clear();
    std::vector<std::string> directories = copy_directories();
    directories.push_back(directory_);
    for (const std::string& directory : directories) {
        Failure failure = Queue(directory, queue_bytes_max_, report_).clear();
        if (!first_failure) first_failure = std::move(failure);
    }
    for (const char* name : {state_name, new_state_name}) {
        Failure failure = remove_file(directory_ + name);
        if (!first_failure) first_failure = std::move(failure);
    }
    return first_failure;
}

}  // namespace galoo::detail
