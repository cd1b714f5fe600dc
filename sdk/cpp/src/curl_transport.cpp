// The default transport. It uses libcurl's multi interface, because a blocking transfer notices a cancellation late.
#include <galoo/transport.h>

#ifdef GALOO_WITH_CURL

#if defined(_WIN32) && !defined(NOMINMAX)
#define NOMINMAX
#endif
#include <curl/curl.h>

#include <array>
#include <memory>
#include <mutex>

#include "endpoint.h"

namespace galoo {
namespace {

constexpr int cancellation_poll_ms = 50;
constexpr std::size_t idle_handles_max = 8;

/// A multi handle owns the open connections.
using MultiHandle = std::unique_ptr<CURLM, decltype(&curl_multi_cleanup)>;
using EasyHandle = std::unique_ptr<CURL, decltype(&curl_easy_cleanup)>;
using HeaderList = std::unique_ptr<curl_slist, decltype(&curl_slist_free_all)>;

std::size_t receive_body(char* data, std::size_t /*item_bytes*/, std::size_t bytes, void* destination) {
    auto& body = *static_cast<std::string*>(destination);
    // A short count ends the transfer with CURLE_WRITE_ERROR.
    if (bytes > response_bytes_max - body.size()) return 0;
    body.append(data, bytes);
    return bytes;
}

/// Returns null if libcurl is out of memory.
HeaderList header_list(const HttpRequest& request) {
    // An empty `Expect` saves the round trip for "100 Continue".
    HeaderList list(curl_slist_append(nullptr, "Expect:"), &curl_slist_free_all);
    for (const auto& [name, value] : request.headers) {
        const std::string line = std::string(name).append(": ").append(value);
        if (list && curl_slist_append(list.get(), line.c_str()) == nullptr) list.reset();
    }
    return list;
}

/// Applies a request's options, and returns the first failure.
CURLcode configure(CURL* easy, const HttpRequest& request, curl_slist* headers, std::string& body) {
    CURLcode code = CURLE_OK;
    const auto set = [&](CURLoption option, auto value) {
        if (code == CURLE_OK) code = curl_easy_setopt(easy, option, value);
    };
    set(CURLOPT_URL, request.url.c_str());
    set(CURLOPT_CUSTOMREQUEST, request.method.c_str());
    set(CURLOPT_HTTPHEADER, headers);
    if (!request.body.empty()) {
        set(CURLOPT_POSTFIELDSIZE_LARGE, static_cast<curl_off_t>(request.body.size()));
        set(CURLOPT_POSTFIELDS, request.body.data());
    }
    set(CURLOPT_WRITEFUNCTION, &receive_body);
    set(CURLOPT_WRITEDATA, &body);
    set(CURLOPT_TIMEOUT_MS, static_cast<long>(request.timeout_ms));
    // The signal handlers belong to the game.
    set(CURLOPT_NOSIGNAL, 1L);

    // A proxy from the environment would receive the credentials that are only allowed in plaintext on this machine.
    if (detail::is_loopback_url(request.url)) set(CURLOPT_PROXY, "");
    if (!request.ca_file.empty()) {
        set(CURLOPT_CAINFO, request.ca_file.c_str());
        // This removes the system's roots. It fails with the TLS libraries that have no such directory.
        curl_easy_setopt(easy, CURLOPT_CAPATH, static_cast<const char*>(nullptr));
    }
#if LIBCURL_VERSION_NUM >= 0x075700
    // Otherwise a cancelled request waits for its DNS lookup, which takes many seconds on a bad network.
    curl_easy_setopt(easy, CURLOPT_QUICK_EXIT, 1L);
#endif
    return code;
}

/// Stores the time of a `Date` header in the `std::int64_t` at `date_ms`.
std::size_t receive_header(char* data, std::size_t /*size*/, std::size_t count, void* date_ms) {
    const std::string line(data, count);
    const std::string name = "date:";
    if (curl_strnequal(line.c_str(), name.c_str(), name.size()) != 0) {
        const std::int64_t seconds = curl_getdate(line.substr(name.size()).c_str(), nullptr);
        if (seconds > 0) *static_cast<std::int64_t*>(date_ms) = seconds * 1000;
    }
    return count;
}

/// Runs the only transfer of `multi` until its end or its cancellation.
CURLcode run_transfer(CURLM* multi, const HttpRequest& request) {
    while (!request.is_cancelled()) {
        int count = 0;
        if (curl_multi_perform(multi, &count) != CURLM_OK) return CURLE_FAILED_INIT;
        if (const CURLMsg* message = curl_multi_info_read(multi, &count)) return message->data.result;
        if (curl_multi_poll(multi, nullptr, 0, cancellation_poll_ms, nullptr) != CURLM_OK) return CURLE_FAILED_INIT;
    }
    return CURLE_ABORTED_BY_CALLBACK;
}

HttpResponse exchange_with_curl(CURLM* multi, const HttpRequest& request) {
    // The handle refers to these four until its destruction.
    std::int64_t date_ms = 0;
    std::string body;
    std::array<char, CURL_ERROR_SIZE> reason{};
    const HeaderList headers = header_list(request);
    const EasyHandle easy(curl_easy_init(), &curl_easy_cleanup);
    if (multi == nullptr || !headers || !easy) return {0, "libcurl is out of memory", false};

    curl_easy_setopt(easy.get(), CURLOPT_ERRORBUFFER, reason.data());
    curl_easy_setopt(easy.get(), CURLOPT_HEADERFUNCTION, &receive_header);
    curl_easy_setopt(easy.get(), CURLOPT_HEADERDATA, &date_ms);
    CURLcode code = configure(easy.get(), request, headers.get(), body);
    if (code == CURLE_OK && curl_multi_add_handle(multi, easy.get()) != CURLM_OK) code = CURLE_FAILED_INIT;
    if (code == CURLE_OK) {
        code = run_transfer(multi, request);
        curl_multi_remove_handle(multi, easy.get());
    }

    if (code == CURLE_WRITE_ERROR) return {0, "the response exceeds 4 MiB", false};
    if (code != CURLE_OK) {
        const bool is_untrusted = code == CURLE_PEER_FAILED_VERIFICATION || code == CURLE_SSL_CACERT_BADFILE;
        return {0, reason.front() != '\0' ? reason.data() : curl_easy_strerror(code), is_untrusted};
    }
    long status = 0;
    curl_easy_getinfo(easy.get(), CURLINFO_RESPONSE_CODE, &status);
    return {static_cast<int>(status), std::move(body), false, date_ms};
}

/// Gives each concurrent request its own multi handle, because only one thread may use a handle at a time.
class HandlePool {
public:
    MultiHandle acquire() {
        const std::scoped_lock lock(mutex_);
        if (idle_.empty()) return {curl_multi_init(), &curl_multi_cleanup};
        MultiHandle handle = std::move(idle_.back());
        idle_.pop_back();
        return handle;
    }

    void release(MultiHandle handle) {
        const std::scoped_lock lock(mutex_);
        if (handle && idle_.size() < idle_handles_max) idle_.push_back(std::move(handle));
    }

private:
    std::mutex mutex_;
    std::vector<MultiHandle> idle_;
};

}  // namespace

Transport curl_transport() {
    // It is never undone, because other parts of the game may use libcurl until the process ends.
    static const CURLcode initialization = curl_global_init(CURL_GLOBAL_DEFAULT);
    return [pool = std::make_shared<HandlePool>()](const HttpRequest& request) -> HttpResponse {
        if (initialization != CURLE_OK) return {0, curl_easy_strerror(initialization), false};
        MultiHandle multi = pool->acquire();
        HttpResponse response = exchange_with_curl(multi.get(), request);
        pool->release(std::move(multi));
        return response;
    };
}

}  // namespace galoo

#else

galoo::Transport galoo::curl_transport() { return {}; }

#endif
