// The interface through which the library sends HTTP requests.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <string>
#include <utility>
#include <vector>

namespace galoo {

/// The largest response body that a transport has to accept.
constexpr std::size_t response_bytes_max = std::size_t{4} << 20;

/// One HTTP request.
struct HttpRequest {
    /// "POST" or "DELETE".
    std::string method;
    std::string url;
    /// Names and values, without `Host` and `Content-Length`.
    std::vector<std::pair<std::string, std::string>> headers;
    /// Binary data, which may contain zero bytes.
    std::string body;
    /// A PEM file with the only certificates to trust. If it is empty, the system's roots are trusted.
    std::string ca_file;
    /// The time limit of the whole exchange.
    std::int64_t timeout_ms = 0;
    /// Returns true once the library no longer needs the response. It is valid until the transport returns.
    std::function<bool()> is_cancelled = [] { return false; };
};

/// The result of an `HttpRequest`.
struct HttpResponse {
    /// The HTTP status, or 0 if no complete response arrived.
    int status = 0;
    /// The response's body, or with the status 0 the cause of the failure.
    std::string body;
    /// Whether the failure is a certificate that could not be verified. `TokenIssuer` does not retry that.
    bool is_untrusted = false;
    /// The header `Date` in Unix milliseconds, or 0. With it, `GameClient` can tell a changed clock from sleep.
    std::int64_t date_ms = 0;
};

/// Sends one request, and blocks until its response, its timeout or its cancellation.
///
/// A transport verifies certificates and follows no redirect, because requests carry credentials. It polls
/// `is_cancelled` about every 100 ms, because `GameClient::close` waits for it. A `GameClient` calls it on a background
/// thread, one request at a time. A `TokenIssuer` calls it on the threads of its callers, so possibly concurrently.
using Transport = std::function<HttpResponse(const HttpRequest&)>;

/// Returns the default transport, which uses libcurl, reuses connections and is thread-safe.
///
/// The result is empty if the library was built without libcurl.
Transport curl_transport();

}  // namespace galoo
