#include "delivery.h"

#include <zlib.h>

#include <algorithm>

#include "json.h"

namespace galoo::detail {
namespace {

constexpr std::size_t compressed_bytes_min = 1024;
/// No working proxy refuses a batch of this size, so a 413 to it is an ordinary failure.
constexpr std::size_t batch_bytes_min = 1024;
constexpr std::int64_t upload_timeout_ms = 30'000;

bool has_segment(const std::deque<Segment>& segments, const std::string& id) {
    return std::any_of(segments.begin(), segments.end(),
                       [&](const Segment& segment) { return segment.player_id == id; });
}

/// Returns the token of the player `id`, or that of the player into whom the anonymous id `id` is to be merged.
const std::string* token_for(const std::string& id, const DeliveryInputs& inputs) {
    if (const std::string* token = inputs.tokens.find(id, id)) return token;
    for (const Merge& merge : inputs.state.merges) {
        if (merge.anonymous_id == id) return inputs.tokens.find(merge.player_id, id);
    }
    return nullptr;
}

/// The ingest key must not defeat a revocation or an erasure. A game that cannot renew a token needs the key for its
/// current player.
bool permits_key(const std::string& id, const DeliveryInputs& inputs) {
    if (starts_with(id, anonymous_id_prefix)) return true;
    return !inputs.can_request_tokens && (id == inputs.state.player_id || !inputs.state.has_tokens);
}

/// Returns nothing if zlib is out of memory.
std::optional<std::string> compress_gzip(std::string& plain) {
    // 16 more window bits select the gzip format.
    z_stream stream{};
    if (deflateInit2(&stream, Z_DEFAULT_COMPRESSION, Z_DEFLATED, 15 + 16, 8, Z_DEFAULT_STRATEGY) != Z_OK) {
        return std::nullopt;
    }
    std::string compressed(deflateBound(&stream, static_cast<uLong>(plain.size())), '\0');
    stream.next_in = reinterpret_cast<Bytef*>(plain.data());
    stream.avail_in = static_cast<uInt>(plain.size());
    stream.next_out = reinterpret_cast<Bytef*>(compressed.data());
    stream.avail_out = static_cast<uInt>(compressed.size());
    const bool is_complete = deflate(&stream, Z_FINISH) == Z_STREAM_END;
    compressed.resize(stream.total_out);
    deflateEnd(&stream);
    if (!is_complete) return std::nullopt;
    return compressed;
}

std::string with_corrected_time(std::string line, const ClockJumps& jumps) {
    // The id and the type come first, and their quotes are escaped, so the first match is the event's own member.
    constexpr std::string_view member = R"(,"event_time_ms":)";
    const std::size_t found = line.find(member);
    if (found == std::string::npos) return line;
    const std::size_t start = found + member.size();
    const std::size_t size = line.find(',', start) - start;
    if (const auto time_ms = parse_integer(std::string_view(line).substr(start, size))) {
        line.replace(start, size, std::to_string(jumps.correct(*time_ms)));
    }
    return line;
}

Outcome transient_failure(const NodeError& error) {
    return {Outcome::Action::back_off, Error{ErrorCode::unavailable, error.message, 0}, error.retry_after_ms};
}

/// Interprets the results of a batch. One transient failure repeats the batch, and the node drops the duplicates.
Outcome interpret_results(const std::vector<Json>& results) {
    Outcome outcome{Outcome::Action::remove_upload, std::nullopt, 0};
    for (const Json& result : results) {
        if (result["status"].string() == "ok") continue;
        const NodeError error = NodeError::from_json(result["error"]);
        if (error.code != "invalid_argument") return transient_failure(error);
        if (!outcome.error) outcome.error = Error{ErrorCode::rejected, error.message, 0};
        ++outcome.error->events;
    }
    return outcome;
}

}  // namespace

std::optional<Upload> next_upload(const std::deque<Segment>& segments, const DeliveryInputs& inputs) {
    const auto is_readable = [&](const Segment& segment) { return inputs.unreadable.count(segment.number) == 0; };
    for (const Segment& segment : segments) {
        const std::string* token = token_for(segment.player_id, inputs);
        if (token != nullptr && is_readable(segment))
            return Upload{segment.number, segment.player_id, "", *token, true};
    }

    // A merge comes after its events, because their link to the player's token ends with it.
    for (const Merge& merge : inputs.state.merges) {
        const std::string& id = merge.anonymous_id;
        const std::string* token = inputs.tokens.find(merge.player_id, id);
        if (token != nullptr && inputs.written_merges.count(id) > 0 && !has_segment(segments, id)) {
            return Upload{std::nullopt, id, merge.player_id, *token, true};
        }
    }

    if (inputs.ingest_key.empty()) return std::nullopt;
    for (const Segment& segment : segments) {
        if (permits_key(segment.player_id, inputs) && is_readable(segment)) {
            return Upload{segment.number, segment.player_id, "", inputs.ingest_key, false};
        }
    }
    return std::nullopt;
}

std::optional<std::string> needed_token(const std::deque<Segment>& segments, const DeliveryInputs& inputs) {
    const std::string& player_id = inputs.state.player_id;
    if (!inputs.can_request_tokens || player_id.empty() || inputs.tokens.contains(player_id)) return std::nullopt;
    for (auto merge = inputs.state.merges.rbegin(); merge != inputs.state.merges.rend(); ++merge) {
        if (merge->player_id == player_id) return merge->anonymous_id;
    }
    if (has_segment(segments, player_id)) return "";
    return std::nullopt;
}

Batch next_batch(const Batch& undelivered, std::size_t bytes_max, const ClockJumps& jumps) {
    if (jumps.needs_node_time()) return {"\n", 0};
    Batch batch;
    for (std::size_t start = 0; batch.events < undelivered.events; ++batch.events) {
        const std::size_t end = undelivered.body.find('\n', start) + 1;
        if (batch.events > 0 && end > bytes_max) break;
        batch.body += with_corrected_time(undelivered.body.substr(start, end - start), jumps);
        start = end;
    }
    return batch;
}

HttpRequest upload_request(const Endpoint& endpoint, const Upload& upload, Batch batch) {
    const std::string route = upload.segment ? "events" : player_route(upload.id, "alias");
    HttpRequest request = endpoint.request("POST", route, upload.credential);
    request.timeout_ms = upload_timeout_ms;
    request.headers.emplace_back("Content-Type", upload.segment ? "application/x-ndjson" : "application/json");
    request.body = upload.segment ? std::move(batch.body) : R"({"to":)" + to_json(upload.merge_into) + "}";

    if (request.body.size() < compressed_bytes_min) return request;
    if (auto compressed = compress_gzip(request.body)) {
        request.body = std::move(*compressed);
        request.headers.emplace_back("Content-Encoding", "gzip");
    }
    return request;
}

Outcome interpret(const Upload& upload, std::size_t events, const HttpResponse& response) {
    using Action = Outcome::Action;
    if (response.status == 200) {
        const Json body = Json::parse(response.body);
        const std::vector<Json> results = body["results"].elements();
        if (upload.segment && body["results"].exists() && results.size() == events) return interpret_results(results);
        if (!upload.segment && !body["player_id"].string().empty()) return {Action::remove_upload, std::nullopt, 0};
    }

    // A captive portal or a proxy can respond with any status, so only Galoo's own errors decide anything.
    const NodeError error = NodeError::from_response(response);
    if (error.code.empty() && response.status == 413 && upload.batch_bytes > batch_bytes_min) {
        if (events > 1) return {Action::halve_batches, std::nullopt, 0};
        const std::string message = "a proxy refuses an event of " + std::to_string(upload.batch_bytes) + " bytes";
        return {Action::remove_upload, Error{ErrorCode::rejected, message, events}, 0};
    }
    if (error.code.empty()) return transient_failure(error);
    if (error.code == "invalid_argument" || error.code == "too_large" || error.code == "alias_refused") {
        return {Action::remove_upload, Error{ErrorCode::rejected, error.message, events}, 0};
    }

    const Error denied{ErrorCode::denied, error.message, 0};
    const int status = response.status;
    if (upload.is_token && status == 401) return {Action::discard_token_and_back_off, std::nullopt, 0};
    if (upload.is_token && status == 403) return {Action::deny_token, denied, 0};
    if (!upload.is_token && (status == 401 || status == 403 || status == 404)) return {Action::back_off, denied, 0};
    return transient_failure(error);
}

}  // namespace galoo::detail
