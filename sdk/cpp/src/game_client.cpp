// Connects the recorder, the store and the transport, and owns their locks and threads.
//
// The writer thread moves the buffer to disk every second. The sender thread runs the deliveries; it is separate,
// because a request can take 30 seconds. The notifier's thread runs the callbacks.
//
// `disk_mutex_` guards the store, and is held during file I/O. `mutex_` guards the state in memory, and is never held
// during I/O, so `record` waits only briefly. A thread that needs both takes `disk_mutex_` first. Neither is held
// during a request.
#include <galoo/game_client.h>

#include <algorithm>
#include <chrono>
#include <condition_variable>
#include <cstdio>
#include <iterator>
#include <mutex>
#include <random>
#include <thread>

#include "backoff.h"
#include "delivery.h"
#include "device.h"
#include "endpoint.h"
#include "notifier.h"
#include "recorder.h"
#include "store.h"

namespace galoo {
namespace {

using Clock = std::chrono::steady_clock;
using Milliseconds = std::chrono::milliseconds;
using detail::Failure;

constexpr Milliseconds write_interval{1000};
constexpr std::size_t early_write_events = detail::buffer_events_max / 2;
/// This keeps a game's first events in the batch of `login`. The node corrects a wrong clock per batch, including the
/// request's latency, so they could otherwise be dated before the start of their session.
constexpr Milliseconds first_delivery_delay{100};
constexpr Milliseconds close_duration_max{2000};
constexpr Milliseconds token_request_interval{30'000};
constexpr std::int64_t first_backoff_ms = 1000;
constexpr std::int64_t backoff_ms_max = 120'000;
constexpr std::int64_t send_interval_ms_min = 100;
/// A longer interval is shortened to a year, so that no deadline overflows.
constexpr std::int64_t send_interval_ms_max = std::int64_t{365} * 24 * 60 * 60 * 1000;
constexpr std::int64_t queue_bytes_min = std::int64_t{256} << 10;

template <typename TimePoint>
std::int64_t to_ms(TimePoint time) {
    return std::chrono::duration_cast<Milliseconds>(time.time_since_epoch()).count();
}

void log_error(const Error& error) {
    std::string line = std::string("galoo: ") + to_string(error.code) + ": " + error.message;
    if (error.events > 0) line += " (events lost: " + std::to_string(error.events) + ")";
    line += '\n';
    static_cast<void>(std::fputs(line.c_str(), stderr));
}

detail::Endpoint endpoint_of(const GameOptions& options) {
    return {options.url, options.game, options.ca_file, options.allow_plaintext_credentials};
}

/// Fills in the defaults that are not constants, and checks the options.
Failure complete_options(GameOptions& options) {
    if (options.build.empty()) options.build = "unknown";
    if (options.platform.empty()) options.platform = detail::detect_platform();
    if (options.locale.empty()) options.locale = detail::detect_locale();
    if (!options.on_error) options.on_error = log_error;
    if (!options.clock) options.clock = [] { return to_ms(std::chrono::system_clock::now()); };
    options.send_interval_ms = std::min(options.send_interval_ms, send_interval_ms_max);

    if (auto failure = endpoint_of(options).validate()) return failure;
    if (auto failure = detail::validate_credential("ingest_key", options.ingest_key)) return failure;
    if (auto failure = detail::validate_name("build", options.build)) return failure;
    if (auto failure = detail::validate_name("platform", options.platform)) return failure;
    if (auto failure = detail::validate_name("locale", options.locale)) return failure;
    if (!options.player_id.empty()) {
        if (auto failure = detail::validate_name("player_id", options.player_id)) return failure;
    }
    const std::string& directory = options.directory;
    if (directory.empty() || directory.find('\0') != std::string::npos || !detail::is_utf8(directory)) {
        return "directory is required, and must be a path in UTF-8";
    }
    if (options.send_interval_ms < send_interval_ms_min) {
        return "send_interval_ms is " + std::to_string(options.send_interval_ms) + "; it must be at least 100";
    }
    if (options.queue_bytes_max < queue_bytes_min) {
        return "queue_bytes_max is " + std::to_string(options.queue_bytes_max) + "; it must be at least 262144";
    }
    return detail::default_to_curl(options.transport);
}

}  // namespace

class GameClient::Core {
public:
    Core(GameClient& client, GameOptions options)
        : client_(client),
          options_(std::move(options)),
          notifier_(options_.on_error),
          store_(options_.directory, static_cast<std::uint64_t>(options_.queue_bytes_max), reporter()) {}

    /// Loads the directory, starts a session and starts the threads.
    Failure start() {
        const std::scoped_lock disk_lock(disk_mutex_);
        detail::State state;
        if (auto failure = store_.load(state)) return failure;

        const std::scoped_lock lock(mutex_);
        const auto read_clocks = [this] { return detail::ClockReading{options_.clock(), to_ms(Clock::now())}; };
        const auto random = [this] { return static_cast<std::uint32_t>(random_()); };
        recorder_ = std::make_unique<detail::Recorder>(
            detail::Recorder::Environment{options_.platform, options_.build, options_.locale, read_clocks, random,
                                          reporter(), options_.send_interval_ms},
            std::move(state), store_.queue().newest_loaded_ms());
        queued_ = store_.queue().events();
        is_opted_out_ = store_.is_opted_out();
        is_open_ = true;
        if (!is_opted_out_) recorder_->start_session();
        if (!is_opted_out_ && !options_.player_id.empty()) recorder_->login(options_.player_id);

        next_delivery_ = Clock::now() + first_delivery_delay;
        writer_ = std::thread([this] { run_writer(); });
        sender_ = std::thread([this] { run_sender(); });
        notifier_.start();
        return std::nullopt;
    }

    bool record(std::string_view type, const Properties& properties) {
        const std::scoped_lock lock(mutex_);
        if (!is_recording() || !recorder_->record(type, properties)) return false;
        // Waking the writer costs a system call, so it happens only if a burst could otherwise fill the buffer.
        if (recorder_->buffered() == early_write_events) {
            is_write_requested_ = true;
            writer_wakeup_.notify_one();
        }
        return true;
    }

    void login(std::string_view player_id, std::string_view token) {
        const std::scoped_lock lock(mutex_);
        if (!is_recording() || !accepts_login(player_id, token)) return;
        recorder_->login(player_id);
        if (!token.empty()) store_token(player_id, token);
    }

    void logout() {
        const std::scoped_lock lock(mutex_);
        if (is_recording()) recorder_->logout();
    }

    void set_token(std::string_view player_id, std::string_view token) {
        const std::scoped_lock lock(mutex_);
        if (!is_recording() || !accepts_login(player_id, token)) return;
        if (token.empty()) {
            notifier_.report({ErrorCode::invalid_argument, "the token is empty", 0});
            return;
        }
        store_token(player_id, token);
    }

    bool flush() {
        {
            const std::scoped_lock lock(mutex_);
            recorder_->tick();
            recorder_->release_start();
        }
        const bool is_written = write_buffer();
        const std::scoped_lock lock(mutex_);
        request_delivery();
        return is_written;
    }

    void pause() {
        {
            const std::scoped_lock lock(mutex_);
            if (!is_open_) return;
            recorder_->pause();
        }
        flush();
    }

    void resume() {
        const std::scoped_lock lock(mutex_);
        recorder_->resume();
        if (!is_recording()) return;
        recorder_->start_session();
        recorder_->tick();
        end_backoff();
        request_delivery();
    }

    bool opt_out() {
        const std::scoped_lock disk_lock(disk_mutex_);
        {
            const std::scoped_lock lock(mutex_);
            if (!is_open_) return false;
        }
        return forget();
    }

    void opt_in() {
        const std::scoped_lock disk_lock(disk_mutex_);
        {
            const std::scoped_lock lock(mutex_);
            if (!is_open_ || !is_opted_out_) return;
        }
        if (auto failure = store_.opt_in()) {
            notifier_.report({ErrorCode::storage, std::move(*failure), 0});
            return;
        }
        const std::scoped_lock lock(mutex_);
        is_opted_out_ = false;
        recorder_->start_session();
        end_backoff();
    }

    void close() {
        {
            const std::scoped_lock lock(mutex_);
            if (!is_open_) return;
            recorder_->end_session();
            is_open_ = false;
        }
        write_buffer();
        {
            const std::scoped_lock lock(mutex_);
            close_deadline_ = Clock::now() + close_duration_max;
        }
        writer_wakeup_.notify_one();
        sender_wakeup_.notify_one();
        writer_.join();
        sender_.join();

        // The last delivery may have completed a merge.
        write_buffer();
        {
            const std::scoped_lock disk_lock(disk_mutex_);
            if (!unwritten_.empty()) {
                notifier_.report(
                    {ErrorCode::storage, "the buffer could not be written before the end", unwritten_.size()});
            }
            store_.unlock();
        }
        notifier_.stop();
    }

    /// Waits for a callback that is still running, which may be inside `close`.
    void join_callbacks() { notifier_.stop(); }

    detail::State state() {
        const std::scoped_lock lock(mutex_);
        return recorder_->state();
    }

    bool is_opted_out() {
        const std::scoped_lock lock(mutex_);
        return is_opted_out_;
    }

    std::size_t pending() {
        const std::scoped_lock lock(mutex_);
        return recorder_->buffered() + queued_;
    }

private:
    enum class Step : std::uint8_t { continued, finished, failed };

    detail::Reporter reporter() {
        return [this](Error error) { notifier_.report(std::move(error)); };
    }

    // The following methods need `mutex_`.

    [[nodiscard]] bool is_recording() const { return is_open_ && !is_opted_out_; }

    [[nodiscard]] bool is_past_close_deadline() const { return close_deadline_ && Clock::now() >= *close_deadline_; }

    bool accepts_login(std::string_view player_id, std::string_view token) {
        Failure failure = detail::validate_name("the player id", player_id);
        if (!failure) failure = detail::validate_credential("the token", token);
        if (failure) notifier_.report({ErrorCode::invalid_argument, *failure, 0});
        return !failure;
    }

    void store_token(std::string_view player_id, std::string_view token) {
        tokens_.set(player_id, token);
        recorder_->note_token();
        if (token_requested_for_ == player_id) token_requested_for_.clear();
        request_delivery();
    }

    void request_delivery() {
        next_delivery_ = Clock::now();
        sender_wakeup_.notify_one();
    }

    void end_backoff() {
        backoff_.reset();
        backoff_end_.reset();
    }

    // The following methods need `disk_mutex_`.

    /// Reports the first of a series of failed writes, and returns whether this one succeeded.
    bool note_write(const Failure& failure) {
        if (failure && !has_write_failed_) notifier_.report({ErrorCode::storage, *failure, 0});
        has_write_failed_ = failure.has_value();
        return !failure;
    }

    /// Opts out in memory and on disk, and returns whether that is complete.
    bool forget() {
        {
            const std::scoped_lock lock(mutex_);
            is_opted_out_ = true;
            ++opt_outs_;
            recorder_->clear();
            tokens_ = {};
            token_requested_for_.clear();
            queued_ = 0;
        }
        unwritten_.clear();
        written_merges_.clear();
        return note_write(store_.opt_out());
    }

    detail::ClockJumps clock_jumps() {
        const std::scoped_lock lock(mutex_);
        return recorder_->clock_jumps();
    }

    /// Copies the inputs, so that the search through the queue does not delay `record`.
    detail::DeliveryInputs delivery_inputs(const std::set<std::int64_t>& unreadable) {
        const std::scoped_lock lock(mutex_);
        const bool can_request_tokens = static_cast<bool>(options_.on_token_needed);
        return {recorder_->state(), tokens_, options_.ingest_key, can_request_tokens, written_merges_, unreadable};
    }

    /// Publishes the size of the queue, together with the number of events that have moved into it.
    void update_pending(std::size_t written) {
        const std::size_t queued = store_.queue().events();
        const std::scoped_lock lock(mutex_);
        recorder_->release(written);
        queued_ = queued;
    }

    // The following methods take their own locks.

    /// Writes the state and the buffer, or repeats a failed opt-out. Returns whether nothing remains unwritten.
    bool write_buffer() {
        const std::scoped_lock disk_lock(disk_mutex_);
        if (!store_.is_locked()) return !has_write_failed_;
        if (store_.is_opted_out()) return note_write(store_.opt_out());
        if (store_.has_foreign_opt_out()) return forget();

        std::deque<detail::Event> events;
        detail::State state;
        {
            const std::scoped_lock lock(mutex_);
            recorder_->take_events(events);
            state = recorder_->state();
        }
        std::move(events.begin(), events.end(), std::back_inserter(unwritten_));

        const std::size_t count = unwritten_.size();
        const bool is_written = note_write(store_.write(state, unwritten_));
        update_pending(count - unwritten_.size());
        if (is_written) {
            // An anonymous id gets no events after the login that created its merge.
            written_merges_.clear();
            for (const detail::Merge& merge : state.merges) written_merges_.insert(merge.anonymous_id);
        }
        return is_written;
    }

    void run_writer() {
        std::unique_lock lock(mutex_);
        while (true) {
            writer_wakeup_.wait_for(lock, write_interval, [this] { return is_write_requested_ || close_deadline_; });
            if (close_deadline_) return;
            is_write_requested_ = false;
            recorder_->tick();
            if (recorder_->take_delivery_request()) request_delivery();
            lock.unlock();
            const bool is_written = write_buffer();
            lock.lock();
            // A burst can pass the threshold during a slow write, without another request.
            if (is_written && recorder_->buffered() >= early_write_events) is_write_requested_ = true;
        }
    }

    void run_sender() {
        std::unique_lock lock(mutex_);
        while (!close_deadline_) {
            const Clock::time_point due = backoff_end_.value_or(next_delivery_);
            if (Clock::now() < due) {
                sender_wakeup_.wait_until(lock, due);
                continue;
            }
            backoff_end_.reset();
            recorder_->take_delivery_request();
            next_delivery_ = Clock::now() + Milliseconds(options_.send_interval_ms);
            lock.unlock();
            const Step end = deliver();
            lock.lock();
            if (end == Step::failed && close_deadline_) return;
        }
        lock.unlock();
        // `close` gets one attempt even during a backoff, because the next one may be days away.
        deliver();
    }

    Step deliver() {
        write_buffer();
        request_token_if_needed();
        std::set<std::int64_t> unreadable;
        Step step = Step::continued;
        while (step == Step::continued) step = send_next(unreadable);
        return step;
    }

    void request_token_if_needed() {
        const std::scoped_lock disk_lock(disk_mutex_);
        const detail::DeliveryInputs inputs = delivery_inputs({});
        const auto anonymous_id = detail::needed_token(store_.queue().segments(), inputs);
        if (!anonymous_id) return;

        // The game may have set the token or closed the client since the inputs were copied.
        const std::scoped_lock lock(mutex_);
        const std::string& player_id = inputs.state.player_id;
        if (!is_open_ || tokens_.contains(player_id)) return;
        if (token_requested_for_ == player_id && Clock::now() < token_requested_at_ + token_request_interval) return;
        token_requested_for_ = player_id;
        token_requested_at_ = Clock::now();
        notifier_.request_token(
            [this, player_id, id = *anonymous_id] { options_.on_token_needed(client_, player_id, id); });
    }

    Step send_next(std::set<std::int64_t>& unreadable) {
        std::unique_lock disk_lock(disk_mutex_);
        auto upload = detail::next_upload(store_.queue().segments(), delivery_inputs(unreadable));
        if (!upload) return Step::finished;
        detail::Batch batch;
        if (upload->segment) {
            auto content = store_.queue().read(*upload->segment);
            update_pending(0);
            if (!content) {
                unreadable.insert(*upload->segment);
                return Step::continued;
            }
            batch = detail::next_batch(*content, batch_bytes_max_, clock_jumps());
            upload->batch_bytes = batch.body.size();
        }
        const std::uint64_t opt_outs = opt_outs_;
        disk_lock.unlock();

        const std::size_t events = batch.events;
        HttpRequest request = detail::upload_request(endpoint_of(options_), *upload, std::move(batch));
        request.is_cancelled = [this, opt_outs] {
            const std::scoped_lock lock(mutex_);
            return opt_outs_ != opt_outs || is_past_close_deadline();
        };
        if (request.is_cancelled()) return Step::finished;
        std::int64_t sent_at_ms = 0;
        {
            // The clock is read last, because the node counts any later delay as an error of the clock.
            const std::scoped_lock lock(mutex_);
            sent_at_ms = recorder_->sent_at_ms();
        }
        request.headers.emplace_back("Galoo-Sent-At-Ms", std::to_string(sent_at_ms));
        const HttpResponse response = options_.transport(request);
        // A cancellation is no failure of the node.
        if (response.status == 0 && request.is_cancelled()) return Step::finished;
        const detail::Outcome outcome = detail::interpret(*upload, events, response);
        if (outcome.action == detail::Outcome::Action::remove_upload) {
            const std::scoped_lock lock(mutex_);
            recorder_->clock_jumps().measure(sent_at_ms, response.date_ms);
        }

        disk_lock.lock();
        return opt_outs_ == opt_outs ? apply(*upload, events, outcome) : Step::finished;
    }

    /// Needs `disk_mutex_`.
    Step apply(const detail::Upload& upload, std::size_t events, const detail::Outcome& outcome) {
        using Action = detail::Outcome::Action;
        if (outcome.action == Action::remove_upload && upload.segment) {
            store_.queue().acknowledge(*upload.segment, events);
            update_pending(0);
        }
        if (outcome.action == Action::halve_batches) batch_bytes_max_ = upload.batch_bytes / 2;

        // The report is under the lock, so that a callback that calls `resume` finds the backoff already set.
        const std::scoped_lock lock(mutex_);
        const bool is_repeated = has_request_failed_ && outcome.error && outcome.error->code == ErrorCode::unavailable;
        if (outcome.error && !is_repeated) notifier_.report(*outcome.error);
        has_request_failed_ =
            outcome.action == Action::back_off || outcome.action == Action::discard_token_and_back_off;

        if (outcome.action == Action::remove_upload && !upload.segment) recorder_->remove_merge(upload.id);
        if (outcome.action == Action::deny_token) tokens_.deny(upload.credential, upload.id);
        if (outcome.action == Action::discard_token_and_back_off) tokens_.discard(upload.credential);

        if (!has_request_failed_) {
            backoff_.reset();
            return Step::continued;
        }
        backoff_end_ = Clock::now() + Milliseconds(backoff_.next_ms(random_(), outcome.retry_after_ms));
        return Step::failed;
    }

    GameClient& client_;
    const GameOptions options_;
    detail::Notifier notifier_;
    std::thread writer_;
    std::thread sender_;

    std::mutex disk_mutex_;
    detail::Store store_;
    /// The events that have left the recorder, but whose write has failed.
    std::deque<detail::Event> unwritten_;
    std::set<std::string> written_merges_;
    bool has_write_failed_ = false;
    bool has_request_failed_ = false;
    /// The size of a batch before compression. It shrinks when a proxy refuses a batch.
    std::size_t batch_bytes_max_ = detail::segment_bytes_max;
    /// Counts the opt-outs, each of which cancels the current upload. A change needs both locks, and a read either.
    std::uint64_t opt_outs_ = 0;

    std::mutex mutex_;
    std::random_device random_;
    std::unique_ptr<detail::Recorder> recorder_;
    detail::Tokens tokens_;
    std::size_t queued_ = 0;
    bool is_open_ = false;
    bool is_opted_out_ = false;
    /// Set once `close` has flushed. It ends the threads.
    std::optional<Clock::time_point> close_deadline_;

    std::condition_variable writer_wakeup_;
    bool is_write_requested_ = false;

    std::condition_variable sender_wakeup_;
    Clock::time_point next_delivery_;
    detail::Backoff backoff_{first_backoff_ms, backoff_ms_max};
    std::optional<Clock::time_point> backoff_end_;
    /// The player of the last call of `on_token_needed`, until the game sets that token.
    std::string token_requested_for_;
    Clock::time_point token_requested_at_;
};

std::unique_ptr<GameClient> GameClient::open(GameOptions options, Error& error) {
    if (auto failure = complete_options(options)) {
        error = {ErrorCode::invalid_argument, std::move(*failure), 0};
        return nullptr;
    }

    Failure failure = detail::prepare_directory(options.directory);
    if (!failure) {
        std::unique_ptr<GameClient> client(new GameClient());
        client->core_ = std::make_unique<Core>(*client, std::move(options));
        failure = client->core_->start();
        if (!failure) return client;
    }
    error = {ErrorCode::storage, std::move(*failure), 0};
    return nullptr;
}

GameClient::GameClient() = default;

GameClient::~GameClient() {
    core_->close();
    core_->join_callbacks();
}

bool GameClient::record(std::string_view type, const Properties& properties) { return core_->record(type, properties); }
void GameClient::login(std::string_view player_id, std::string_view token) { core_->login(player_id, token); }
void GameClient::logout() { core_->logout(); }
void GameClient::set_token(std::string_view player_id, std::string_view token) { core_->set_token(player_id, token); }
bool GameClient::flush() { return core_->flush(); }
void GameClient::pause() { core_->pause(); }
void GameClient::resume() { core_->resume(); }
bool GameClient::opt_out() { return core_->opt_out(); }
void GameClient::opt_in() { core_->opt_in(); }
void GameClient::close() { core_->close(); }
std::string GameClient::anonymous_id() const { return core_->state().anonymous_id; }
std::string GameClient::player_id() const { return core_->state().player_id; }
bool GameClient::is_opted_out() const { return core_->is_opted_out(); }
std::size_t GameClient::pending() const { return core_->pending(); }

}  // namespace galoo
