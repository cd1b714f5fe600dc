// Records events on a player's device. docs/backends/game-clients.md in Galoo's repository specifies the behaviour.
#pragma once

#include <galoo/error.h>
#include <galoo/properties.h>
#include <galoo/transport.h>

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <string_view>

namespace galoo {

class GameClient;

/// The options of `GameClient::open`. All strings are UTF-8, also paths on Windows.
struct GameOptions {
    /// The ingest listener, such as "https://ingest.example". Required.
    std::string url;
    /// The game's name. Required.
    std::string game;
    /// A key with the scope `ingest`. Without it, events wait for a login with a token.
    std::string ingest_key;
    /// Holds the queue of one game. It is created if necessary. Required.
    std::string directory;

    /// The automatic properties, up to 256 bytes each. An empty platform or locale is detected.
    std::string build = "unknown";
    std::string platform;
    std::string locale;

    /// The time between deliveries; at least 100.
    std::int64_t send_interval_ms = 10'000;
    /// The size of the queue on disk; at least 256 KiB. Beyond it, the oldest events are deleted.
    std::int64_t queue_bytes_max = std::int64_t{8} << 20;

    /// A PEM file with the only certificates to trust. By default, the system's roots are trusted.
    std::string ca_file;
    /// Permits an `http` URL whose host is not loopback.
    bool allow_plaintext_credentials = false;
    /// Sends the requests. The default is `curl_transport()`.
    Transport transport;

    /// Requests a token for the player, which the game passes to `set_token`, now or later. The token must include
    /// `anonymous_id`, unless that is empty.
    std::function<void(GameClient& client, const std::string& player_id, const std::string& anonymous_id)>
        on_token_needed;
    /// Receives errors. The default writes them to standard error.
    std::function<void(const Error& error)> on_error;
    /// Returns Unix milliseconds. It is meant for tests, runs on any thread, and must not call the client.
    std::function<std::int64_t()> clock;

    /// Logs this player in before the session starts. If it is empty, the previous run's player remains logged in.
    std::string player_id;
};

/// Buffers events, keeps them on disk while the device is offline, and delivers each one once.
///
/// All methods are thread-safe. `on_token_needed` and `on_error` run one at a time on a background thread, possibly
/// before `open` returns. They may call the client, but must neither destroy it nor throw.
class GameClient {
public:
    /// Loads the queue, starts a session and starts a delivery.
    ///
    /// Returns null and sets `error` if an option is invalid, or if the directory is unusable.
    [[nodiscard]] static std::unique_ptr<GameClient> open(GameOptions options, Error& error);

    /// Calls `close`.
    ~GameClient();
    GameClient(const GameClient&) = delete;
    GameClient& operator=(const GameClient&) = delete;

    /// Copies an event into the buffer without any I/O, and returns whether it was accepted.
    ///
    /// The type has 1 to 256 bytes of UTF-8, and does not start with "galoo.".
    bool record(std::string_view type, const Properties& properties = {});

    /// Records the following events for a player, also after a restart. With a token, it merges the anonymous id.
    void login(std::string_view player_id, std::string_view token = {});
    /// Ends the session and creates a new anonymous id, if a player is logged in.
    void logout();
    /// Replaces a player's token and starts a delivery. It logs no player in.
    void set_token(std::string_view player_id, std::string_view token);

    /// Writes the buffer to disk on the calling thread, and starts a delivery. Returns whether the write succeeded.
    bool flush();
    /// Records `pause` and flushes. Call it when the game goes into the background.
    void pause();
    /// Starts a session if none is open, ends a backoff and starts a delivery. Call it when the game is back.
    void resume();

    /// Stores the player's choice and deletes all events, ids and tokens. Returns whether that is complete on disk.
    ///
    /// After a storage error, the client is opted out nevertheless, and retries every second.
    bool opt_out();
    /// Ends an opt-out, with a new anonymous id and session. After a storage error, the client remains opted out.
    void opt_in();

    /// Records `logout`, flushes, delivers for up to 2 seconds, and unlocks the directory. Later calls do nothing.
    void close();

    /// Returns the id that the backend puts into the player's token. It is empty during an opt-out.
    [[nodiscard]] std::string anonymous_id() const;
    /// Returns the player who is logged in, or an empty string.
    [[nodiscard]] std::string player_id() const;
    [[nodiscard]] bool is_opted_out() const;
    /// Returns the number of events in the buffer and the queue.
    [[nodiscard]] std::size_t pending() const;

private:
    class Core;

    GameClient();

    std::unique_ptr<Core> core_;
};

}  // namespace galoo
