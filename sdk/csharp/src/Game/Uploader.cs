using System.Globalization;

namespace Galoo;

/// <summary>Sends a game client's segments and merges, one request at a time.</summary>
/// <remarks>docs/backends/game-clients.md lists the order of the requests, and the action for each response.</remarks>
internal sealed class Uploader(
    GameClientOptions options, Transport transport, Recorder recorder, Store store, Callbacks callbacks)
{
    private const int CompressedBytesMin = 1 << 10;

    private readonly string _gameUrl = options.GameUrl;
    private bool _hasPreviousFailed;

    public static TimeSpan RequestTimeout => TimeSpan.FromSeconds(30);

    /// <summary>Returns the current player and its newest pending merge, if the game must fetch a token.</summary>
    public (string PlayerId, string? AnonymousId)? FindMissingToken()
    {
        lock (store)
        {
            lock (recorder)
            {
                if (options.OnTokenNeeded is null || recorder.Identity is not { PlayerId: { } player } ids) return null;
                string? anonymousId = ids.Merges.FindLast(merge => merge.To == player).From;
                var hasWork = anonymousId is not null || HasSegment(player);
                return hasWork && recorder.Tokens.TryStartRequest(player, Clock.Now) ? (player, anonymousId) : null;
            }
        }
    }

    /// <summary>Chooses the next request, or returns null if none can be sent.</summary>
    public Upload? Next()
    {
        lock (store)
        {
            while (!store.IsDisposed)
            {
                Upload? upload;
                lock (recorder) upload = recorder.Identity is { } identity ? Choose(identity) : null;
                if (upload?.Segment is null) return upload;
                if (store.Queue.Read(upload.Segment) is not { } body) continue;
                upload.Body = body;
                return upload;
            }
            return null;
        }
    }

    /// <summary>Sends a request and acts on its response. After a failure, returns the least time to wait.</summary>
    public async Task<TimeSpan?> SendAsync(Upload upload, CancellationToken cancellation)
    {
        TimeSpan? delay;
        try
        {
            var request = CreateRequest(upload);
            cancellation.ThrowIfCancellationRequested();
            delay = Handle(upload, await transport.SendAsync(request, cancellation).On(transport));
        }
        catch (Exception) when (cancellation.IsCancellationRequested)
        {
            return null;
        }
        catch (Exception error)
        {
            // The worker must survive a faulty transport too.
            delay = Unavailable(error.Message, TimeSpan.Zero);
        }
        _hasPreviousFailed = delay is not null;
        return delay;
    }

    private static Value ParseObject(byte[] body)
    {
        try
        {
            return JsonParser.Parse(body) is { Kind: ValueKind.Object } json ? json : Value.Object();
        }
        catch (FormatException)
        {
            return Value.Object();
        }
    }

    private static GalooException? ErrorOf(Value json) => json is { Kind: ValueKind.Object }
        && json["error"] is { Kind: ValueKind.Object } error
        && error["code"].Kind == ValueKind.String && error["message"].Kind == ValueKind.String
        ? GalooException.FromServer(error)
        : null;

    private bool HasSegment(string id) => store.Queue.Segments.Any(segment => segment.PlayerId == id);

    private Upload? Choose(Identity identity)
    {
        Token? TokenFor(string id)
        {
            var token = recorder.Tokens.Of(identity.Merges.Find(merge => merge.From == id).To ?? id);
            return token is null || token.DeniedIds.Contains(id) ? null : token;
        }

        foreach (var segment in store.Queue.Segments)
        {
            if (TokenFor(segment.PlayerId) is { } token) return new Upload(segment.PlayerId, token, segment);
        }
        // After the merge, the client no longer knows which token can send the anonymous id's events.
        foreach (var (from, to) in identity.Merges)
        {
            if (TokenFor(from) is { } token && !HasSegment(from)
                && !recorder.Buffer.Exists(item => item.PlayerId == from))
            {
                return new Upload(from, token, null) { Body = JsonWriter.Bytes(Value.Object(("to", to))) };
            }
        }
        // The ingest key must not defeat a revocation or an erasure. A game that cannot renew a token needs the key
        // for its current player.
        bool PermitsKey(string id) => id.StartsWith(Identity.AnonymousPrefix, StringComparison.Ordinal)
            || (options.OnTokenNeeded is null && (id == identity.PlayerId || !identity.HasTokens));
        var oldest = store.Queue.Segments.FirstOrDefault(segment => PermitsKey(segment.PlayerId));
        return options.IngestKey is null || oldest is null ? null : new Upload(oldest.PlayerId, null, oldest);
    }

    private TransportRequest CreateRequest(Upload upload)
    {
        var body = upload.Body;
        var headers = new Dictionary<string, string>
        {
            ["Authorization"] = upload.Token?.Authorization ?? Addresses.Bearer(options.IngestKey!),
            ["Content-Type"] = upload.Segment is null ? "application/json" : "application/x-ndjson",
        };
        if (upload.Segment is null)
        {
            return new(
                "POST", $"{_gameUrl}/players/{Addresses.Segment(upload.Id)}/alias", headers, body, RequestTimeout);
        }
        if (body.Length >= CompressedBytesMin)
        {
            body = Call.Gzip(body);
            headers["Content-Encoding"] = "gzip";
        }
        lock (recorder) headers["Galoo-Sent-At-Ms"] = recorder.Clock.Read().ToString(CultureInfo.InvariantCulture);
        return new("POST", _gameUrl + "/events", headers, body, RequestTimeout);
    }

    private TimeSpan? Handle(Upload upload, TransportResponse response)
    {
        var json = ParseObject(response.Body);
        if (response.Status == 200) return HandleSuccess(upload, json);

        var error = ErrorOf(json);
        var message = error?.Message ?? $"unexpected HTTP status {response.Status}";
        if (error?.Code is "invalid_argument" or "too_large" or "alias_refused")
        {
            callbacks.Report("rejected", message, upload.Segment?.Events ?? 0);
            return Complete(upload);
        }
        switch (response.Status, upload.Token)
        {
            case (401, { } token):
                lock (recorder) recorder.Tokens.Discard(token);
                return TimeSpan.Zero;
            case (403, { } token):
                lock (recorder) token.DeniedIds.Add(upload.Id);
                callbacks.Report("denied", message);
                return null;
            case (401 or 403 or 404, null):
                callbacks.Report("denied", message);
                return TimeSpan.Zero;
            default:
                return Unavailable(message, error?.RequestedDelay ?? TimeSpan.Zero);
        }
    }

    /// <summary>A captive portal also responds with 200, so only a complete result deletes anything.</summary>
    private TimeSpan? HandleSuccess(Upload upload, Value json)
    {
        const string Foreign = "the response is not from Galoo";
        if (upload.Segment is null)
        {
            return json["player_id"].Kind == ValueKind.String ? Complete(upload) : Unavailable(Foreign, TimeSpan.Zero);
        }
        if (json["results"] is not { Kind: ValueKind.Array } results
            || results.AsArray().Count != upload.Segment.Events)
        {
            return Unavailable(Foreign, TimeSpan.Zero);
        }
        var errors = results.AsArray()
            .Where(result => result.Kind != ValueKind.Object || result["status"] != "ok")
            .Select(ErrorOf)
            .ToList();
        foreach (var error in errors)
        {
            if (error?.Code == "invalid_argument") continue;
            return Unavailable(error?.Message ?? Foreign, error?.RequestedDelay ?? TimeSpan.Zero);
        }
        if (errors.Count > 0) callbacks.Report("rejected", errors[0]!.Message, errors.Count);
        return Complete(upload);
    }

    private TimeSpan? Complete(Upload upload)
    {
        if (upload.Segment is not null) store.Delete(upload.Segment);
        else lock (recorder) recorder.Identity?.Merges.RemoveAll(merge => merge.From == upload.Id);
        return null;
    }

    private TimeSpan Unavailable(string message, TimeSpan delay)
    {
        if (!_hasPreviousFailed) callbacks.Report("unavailable", $"{_gameUrl}: {message}");
        return delay;
    }
}

/// <summary>A request for an id: a segment, or without one a merge. Without a token, it uses the ingest key.</summary>
internal sealed class Upload(string id, Token? token, Segment? segment)
{
    public string Id { get; } = id;

    public Token? Token { get; } = token;

    public Segment? Segment { get; } = segment;

    public byte[] Body { get; set; } = [];
}
