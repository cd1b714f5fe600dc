// The errors of the library, which are values because it uses no exceptions.
#pragma once

#include <cstddef>
#include <cstdint>
#include <string>

namespace galoo {

/// The cause of an error.
enum class ErrorCode : std::uint8_t {
    /// A call has an invalid argument, and did nothing.
    invalid_argument,
    /// The buffer or the queue is full, so events were dropped.
    queue_full,
    /// The node refused the request, and would refuse a retry.
    rejected,
    /// A file is corrupt.
    corrupt,
    /// A file could not be written, read or deleted, or too many clients use the directory.
    storage,
    /// The key, the game or the token's ids are wrong.
    denied,
    /// The node cannot be reached or is overloaded.
    unavailable,
};

/// Returns the name of a code, such as "queue_full".
const char* to_string(ErrorCode code);

/// A failure. Its message never contains a key or a token.
struct Error {
    ErrorCode code = ErrorCode::invalid_argument;
    std::string message;
    /// The number of events that were lost.
    std::size_t events = 0;
};

}  // namespace galoo
