using System.IO.Compression;
using System.Net;
using System.Net.Sockets;
using System.Security.Authentication;

namespace Galoo;

/// <summary>The default transport, on <see cref="HttpClient"/>. It is thread-safe.</summary>
public sealed class HttpTransport : Transport, IDisposable
{
    private const int ResponseBytesMax = 256 << 20;
    private const int ChunkBytes = 16 << 10;

    private readonly HttpClient _client;

    /// <summary>Creates a connection pool that uses no proxy.</summary>
    /// <param name="caPem">The only trusted root certificates, in PEM. The default is the system's roots.</param>
    public HttpTransport(string? caPem = null) : this(CreateHandler(caPem, usesProxy: false)) { }

    /// <summary>Uses and owns a handler of your own, such as one with a proxy or a client certificate.</summary>
    public HttpTransport(HttpMessageHandler handler) =>
        _client = new HttpClient(handler) { Timeout = Timeout.InfiniteTimeSpan };

    /// <summary>The time after which a request with a body gives up on connecting. The default is 5 s.</summary>
    public TimeSpan ConnectTimeout { get; set; } = TimeSpan.FromSeconds(5);

    /// <inheritdoc/>
    public override async Task<TransportResponse> SendAsync(
        TransportRequest request, CancellationToken cancellationToken)
    {
        using var attempt = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
        attempt.CancelAfter(request.Timeout);
        var content = request.Body.Length == 0 ? null : new TrackedContent(request.Body);
        // .NET Standard has no connect timeout. A body that has not been requested means that there is no connection.
        using var connecting = new CancellationTokenSource(ConnectTimeout);
        using var registration = connecting.Token.Register(() => CancelIfUnsent(content, attempt));
        try
        {
            using var message = CreateMessage(request, content);
            message.Headers.TryAddWithoutValidation("Accept-Encoding", "gzip");
            using var response = await _client
                .SendAsync(message, HttpCompletionOption.ResponseHeadersRead, attempt.Token).ConfigureAwait(false);
            var body = await ReadBodyAsync(response, attempt.Token).ConfigureAwait(false);
            var headers = response.Headers.Select(header => KeyValuePair.Create(header.Key, header.Value.First()));
            return new TransportResponse((int)response.StatusCode, body, headers);
        }
        catch (Exception error) when (IsNetworkError(error))
        {
            cancellationToken.ThrowIfCancellationRequested();
            throw Classify(error, attempt.IsCancellationRequested, isUnsent: content?.TryAbandon() ?? false);
        }
    }

    /// <inheritdoc/>
    public override async Task<TransportReader> OpenAsync(TransportRequest request, CancellationToken cancellationToken)
    {
        using var attempt = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
        attempt.CancelAfter(request.Timeout);
        try
        {
            using var message = CreateMessage(request, null);
            var response = await _client.SendAsync(message, HttpCompletionOption.ResponseHeadersRead, attempt.Token)
                .ConfigureAwait(false);
            return new Reader(response, request.Timeout);
        }
        catch (Exception error) when (IsNetworkError(error))
        {
            cancellationToken.ThrowIfCancellationRequested();
            throw Classify(error, attempt.IsCancellationRequested, isUnsent: false);
        }
    }

    /// <summary>Closes the connections.</summary>
    public void Dispose() => _client.Dispose();

    /// <summary>Creates the transport of a game client, whose player may only reach the web through a proxy.</summary>
    /// <remarks>A loopback URL has no proxy, which would see credentials that are allowed in plaintext.</remarks>
    internal static HttpTransport ForGame(string gameUrl, string? caPem) =>
        new(CreateHandler(caPem, usesProxy: !new Uri(gameUrl).IsLoopback))
        {
            // A mobile network can need most of a request's time for the handshakes.
            ConnectTimeout = Uploader.RequestTimeout,
        };

    private static HttpClientHandler CreateHandler(string? caPem, bool usesProxy)
    {
        var roots = caPem is null ? null : new TrustedRoots(caPem);
        // Proxy variables are meant for the web, and must not redirect the traffic of a backend.
        var handler = new HttpClientHandler { UseProxy = usesProxy, UseCookies = false, AllowAutoRedirect = false };
        // Mono's default is 2, which two subscriptions would use up.
        handler.MaxConnectionsPerServer = int.MaxValue;
        if (roots is not null)
        {
            handler.ServerCertificateCustomValidationCallback =
                (_, certificate, chain, errors) => roots.Verify(certificate, chain, errors);
        }
        return handler;
    }

    private static HttpRequestMessage CreateMessage(TransportRequest request, HttpContent? content)
    {
        var message = new HttpRequestMessage(new HttpMethod(request.Method), request.Url) { Content = content };
        foreach (var (name, value) in request.Headers)
        {
            if (!message.Headers.TryAddWithoutValidation(name, value))
            {
                content?.Headers.TryAddWithoutValidation(name, value);
            }
        }
        return message;
    }

    private static void CancelIfUnsent(TrackedContent? content, CancellationTokenSource attempt)
    {
        if (content is not null && content.TryAbandon()) attempt.Cancel();
    }

    private static async Task<byte[]> ReadBodyAsync(HttpResponseMessage response, CancellationToken cancellation)
    {
        // Mono's streams ignore the token, but end when they are closed.
        using var registration = cancellation.Register(response.Dispose);
        using var received = await response.Content.ReadAsStreamAsync().ConfigureAwait(false);
        var isCompressed = response.Content.Headers.ContentEncoding.Contains("gzip");
        using var stream = isCompressed ? new GZipStream(received, CompressionMode.Decompress) : received;
        using var body = new MemoryStream();
        var chunk = new byte[Math.Clamp(response.Content.Headers.ContentLength ?? ChunkBytes, 1, ChunkBytes)];
        while (await stream.ReadAsync(chunk, cancellation).ConfigureAwait(false) is > 0 and var length)
        {
            if (body.Length + length > ResponseBytesMax)
            {
                throw new TransportException($"the response exceeds {ResponseBytesMax} bytes");
            }
            body.Write(chunk, 0, length);
        }
        cancellation.ThrowIfCancellationRequested();
        return body.ToArray();
    }

    private static bool IsNetworkError(Exception error) =>
        error is HttpRequestException or IOException or InvalidDataException or SocketException or WebException
            or OperationCanceledException or ObjectDisposedException;

    private static TransportException Classify(Exception error, bool hasTimedOut, bool isUnsent)
    {
        for (var cause = error; cause is not null; cause = cause.InnerException)
        {
            if (cause is AuthenticationException)
            {
                const string Advice = "check the CA, that the node's certificate names this host, and that it uses TLS";
                return new TransportException($"{cause.Message.TrimEnd('.')}; {Advice}", TransportFailure.Tls, error);
            }
            isUnsent |= cause is SocketException
            {
                SocketErrorCode: SocketError.ConnectionRefused or SocketError.HostNotFound,
            };
        }
        var message = !hasTimedOut ? error.GetBaseException().Message
            : isUnsent ? "connecting timed out"
            : "the attempt timed out";
        return new TransportException(
            message, isUnsent ? TransportFailure.NotSent : TransportFailure.Interrupted, error);
    }

    /// <summary>A body that either starts to be sent or is abandoned, never both.</summary>
    private sealed class TrackedContent(byte[] body) : HttpContent
    {
        private const int Pending = 0;
        private const int Started = 1;
        private const int Abandoned = 2;

        private int _state = Pending;

        /// <summary>Returns true if the body has not been sent, and then guarantees that it never is.</summary>
        public bool TryAbandon() => Interlocked.CompareExchange(ref _state, Abandoned, Pending) != Started;

        protected override Task SerializeToStreamAsync(Stream stream, TransportContext? context) =>
            Interlocked.CompareExchange(ref _state, Started, Pending) == Abandoned
                ? throw new IOException("the request was abandoned")
                : stream.WriteAsync(body, 0, body.Length);

        protected override bool TryComputeLength(out long length)
        {
            length = body.Length;
            return true;
        }
    }

    private sealed class Reader(HttpResponseMessage response, TimeSpan timeout)
        : TransportReader((int)response.StatusCode)
    {
        private readonly byte[] _chunk = new byte[ChunkBytes];
        private Stream? _stream;

        public override async Task<ReadOnlyMemory<byte>> ReadAsync(CancellationToken cancellationToken)
        {
            using var read = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
            read.CancelAfter(timeout);
            using var registration = read.Token.Register(response.Dispose);
            try
            {
                _stream ??= await response.Content.ReadAsStreamAsync().ConfigureAwait(false);
                return _chunk.AsMemory(0, await _stream.ReadAsync(_chunk, read.Token).ConfigureAwait(false));
            }
            catch (Exception error) when (IsNetworkError(error))
            {
                cancellationToken.ThrowIfCancellationRequested();
                throw Classify(error, read.IsCancellationRequested, isUnsent: false);
            }
        }

        public override void Close() => response.Dispose();
    }
}
