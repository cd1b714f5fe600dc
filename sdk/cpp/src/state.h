// The state that a game client keeps across restarts. The file `state.v1` is one line (see line.h) with this content:
//
//   {"anonymous_id":"device-...","player_id":"","merges":[{"anonymous_id":"device-...","player_id":"ann"}],
//    "clock_offset_ms":0}
//
// The members `"is_unused":1` and `"has_tokens":1` follow if they apply.
#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

namespace galoo::detail {

constexpr std::size_t merges_max = 16;
constexpr std::string_view anonymous_id_prefix = "device-";

/// Returns whether `id` is "device-" and 32 lower-case hexadecimal digits.
bool is_anonymous_id(std::string_view id);

/// An anonymous id that still has to become an alias of a player.
struct Merge {
    std::string anonymous_id;
    std::string player_id;
};

struct State {
    /// Empty before the first session and during an opt-out.
    std::string anonymous_id;
    /// Empty if no player is logged in.
    std::string player_id;
    /// The oldest is first, and each anonymous id occurs once.
    std::vector<Merge> merges;
    std::int64_t clock_offset_ms = 0;
    /// The anonymous id has no events, so a login needs no merge.
    bool is_unused = false;
    /// The game has passed a token on this device, in any run.
    bool has_tokens = false;

    /// Returns the content of the file.
    [[nodiscard]] std::string encode() const;
    /// Returns nothing if the file is corrupt.
    static std::optional<State> decode(std::string_view file);
};

}  // namespace galoo::detail
