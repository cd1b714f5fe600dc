#include "state.h"

#include "json.h"
#include "line.h"
#include "text.h"

namespace galoo::detail {

bool is_anonymous_id(std::string_view id) {
    return id.size() == anonymous_id_prefix.size() + 32 && starts_with(id, anonymous_id_prefix) &&
           id.find_first_not_of("0123456789abcdef", anonymous_id_prefix.size()) == std::string_view::npos;
}

std::string State::encode() const {
    const auto ids = [](const auto& owner) {
        return R"({"anonymous_id":)" + to_json(owner.anonymous_id) + R"(,"player_id":)" + to_json(owner.player_id);
    };
    std::string json = ids(*this) + R"(,"merges":[)";
    for (const Merge& merge : merges) json += (&merge == merges.data() ? "" : ",") + ids(merge) + "}";
    json += R"(],"clock_offset_ms":)" + std::to_string(clock_offset_ms);
    if (is_unused) json += R"(,"is_unused":1)";
    if (has_tokens) json += R"(,"has_tokens":1)";
    json += '}';

    std::string file;
    append_line(file, json);
    return file;
}

std::optional<State> State::decode(std::string_view file) {
    const Lines lines = split_lines(file);
    if (lines.valid.size() != 1) return std::nullopt;
    const Json json = Json::parse(lines.valid.front());
    const auto offset_ms = json["clock_offset_ms"].integer();
    if (!offset_ms) return std::nullopt;

    State state{json["anonymous_id"].string(), json["player_id"].string(), {}, *offset_ms};
    state.is_unused = json["is_unused"].integer() == 1;
    state.has_tokens = json["has_tokens"].integer() == 1;
    if (!is_anonymous_id(state.anonymous_id) || state.player_id.size() > name_bytes_max) return std::nullopt;
    for (const Json& element : json["merges"].elements()) {
        Merge merge{element["anonymous_id"].string(), element["player_id"].string()};
        const bool is_valid = is_anonymous_id(merge.anonymous_id) && !validate_name("a player", merge.player_id);
        if (!is_valid || state.merges.size() == merges_max) return std::nullopt;
        state.merges.push_back(std::move(merge));
    }
    return state;
}

}  // namespace galoo::detail
