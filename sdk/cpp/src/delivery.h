// The decisions of a delivery, without I/O: the next upload, its request, and the meaning of its response.
#pragma once

#include <galoo/error.h>
#include <galoo/transport.h>

#include <cstddef>
#include <cstdint>
#include <deque>
#include <optional>
#include <set>
#include <string>

#include "clock_jumps.h"
#include "endpoint.h"
#include "queue.h"
#include "state.h"
#include "tokens.h"

namespace galoo::detail {

/// One request of a delivery: a segment or a merge.
struct Upload {
    /// The segment's number, or nothing for a merge.
    std::optional<std::int64_t> segment;
    /// The segment's id, or the merge's anonymous id.
    std::string id;
    /// The merge's player.
    std::string merge_into;
    std::string credential;
    bool is_token = false;
    /// The size of the batch before compression.
    std::size_t batch_bytes = 0;
};

/// The client's knowledge, besides the queue, from which it chooses an upload.
struct DeliveryInputs {
    State state;
    Tokens tokens;
    std::string ingest_key;
    /// Whether the game has set `on_token_needed`.
    bool can_request_tokens = false;
    /// The anonymous ids of the merges whose events are all on disk. Other merges have to wait for theirs.
    std::set<std::string> written_merges;
    /// The segments that could not be read in this delivery. They do not block the later ones.
    std::set<std::int64_t> unreadable;
};

std::optional<Upload> next_upload(const std::deque<Segment>& segments, const DeliveryInputs& inputs);

/// If the current player needs a token, returns the anonymous id for it, which may be empty.
std::optional<std::string> needed_token(const std::deque<Segment>& segments, const DeliveryInputs& inputs);

/// Returns the first events that fit in `bytes_max`, at least one, with their times corrected for changes of the clock.
///
/// After an unexplained jump of the clock, it returns no event, so that the response only reveals the node's time.
Batch next_batch(const Batch& undelivered, std::size_t bytes_max, const ClockJumps& jumps);

/// Returns the request of an upload, without `Galoo-Sent-At-Ms`. `batch` is empty for a merge.
HttpRequest upload_request(const Endpoint& endpoint, const Upload& upload, Batch batch);

/// The client's reaction to a response.
struct Outcome {
    enum class Action : std::uint8_t { remove_upload, halve_batches, deny_token, discard_token_and_back_off, back_off };

    Action action = Action::back_off;
    std::optional<Error> error;
    std::int64_t retry_after_ms = 0;
};

/// Interprets the response to an upload of `events` events.
Outcome interpret(const Upload& upload, std::size_t events, const HttpResponse& response);

}  // namespace galoo::detail
