// A game client's directory: the lock, the state, the opt-out and the queue. The owner serializes the calls.
//
// The order of the writes makes a crash at any point harmless. The state precedes the events that depend on it, and the
// file `opted-out` exists from before the first deletion of an opt-out until after the last.
//
// The first copy of a game locks the directory and owns the state. A further copy only reads the state, and has its
// queue in a subdirectory. All copies share the opt-out.
#pragma once

#include <cstdint>
#include <deque>
#include <string>
#include <vector>

#include "files.h"
#include "queue.h"
#include "state.h"

namespace galoo::detail {

class Store {
public:
    /// `directory` exists.
    Store(std::string directory, std::uint64_t queue_bytes_max, Reporter report);

    /// Locks the directory or a subdirectory, and loads the queue and `state`, which stays empty if the file is missing
    /// or corrupt.
    Failure load(State& state);
    /// Unlocks the directory, after which the owner must not change it.
    void unlock() { lock_.reset(); }
    [[nodiscard]] bool is_locked() const { return lock_ != nullptr; }

    /// Writes the state if it has changed, and then appends events to the queue.
    Failure write(const State& state, std::deque<Event>& events);

    /// Stores an opt-out and deletes the data. It does nothing once that has succeeded.
    Failure opt_out();
    /// Ends an opt-out, unless some of the old data cannot be deleted.
    Failure opt_in();
    [[nodiscard]] bool is_opted_out() const { return is_opted_out_; }
    /// Returns whether another copy of the game has stored an opt-out that this store has not followed yet.
    [[nodiscard]] bool has_foreign_opt_out() const;

    Queue& queue() { return queue_; }

private:
    Failure lock_free_directory();
    /// Returns the subdirectories that further copies of the game have created.
    [[nodiscard]] std::vector<std::string> copy_directories() const;
    Failure delete_data();

    std::string directory_;
    std::uint64_t queue_bytes_max_;
    Reporter report_;
    Queue queue_;
    File lock_;
    bool is_first_copy_ = true;
    /// The content of the state file.
    std::string written_state_;
    bool is_opted_out_ = false;
    bool is_opt_out_complete_ = false;
};

}  // namespace galoo::detail
