using System.IO.Compression;

namespace Galoo;

/// <summary>Whether a request may be sent again after an attempt whose outcome is unknown.</summary>
internal enum Effect
{
    Read,
    /// <summary>The write has an idempotency key, or is idempotent by itself.</summary>
    IdempotentWrite,
    UnrepeatableWrite,
}

/// <summary>A request with the rules for its retries. Every attempt sends the same bytes.</summary>
internal sealed class Call
{
    /// <summary>A smaller body fits in a few packets, so compressing it would only add latency.</summary>
    private const int CompressedBytesMin = 16 << 10;
    private const int KeyLengthMax = 128;

    public Call(string method, string path, Value body = default, Effect effect = Effect.Read)
        : this(method, path, body.IsNull ? [] : JsonWriter.Bytes(body), effect) { }

    public Call(string method, string path, byte[] body, Effect effect)
    {
        Method = method;
        Path = path;
        Body = body;
        Effect = effect;
        if (body.Length > 0) Headers["Content-Type"] = "application/json";
        if (body.Length >= CompressedBytesMin && Gzip(body) is var compressed && compressed.Length < body.Length)
        {
            Body = compressed;
            Headers["Content-Encoding"] = "gzip";
        }
    }

    public string Method { get; }

    public string Path { get; }

    public byte[] Body { get; }

    public Effect Effect { get; }

    public Dictionary<string, string> Headers { get; } = [];

    public string? Key => Headers.GetValueOrDefault("Idempotency-Key");

    /// <summary>The player to whose leader the first attempt is routed.</summary>
    public string? PlayerId { get; private set; }

    /// <summary>An error with this code is the write's result even after an attempt whose outcome is unknown.</summary>
    public string FinalCode { get; set; } = "idempotency_key_conflict";

    /// <summary>Replaces both of the client's limits, if an interrupted attempt makes no progress.</summary>
    public TimeSpan? Timeout { get; set; }

    public static byte[] Gzip(byte[] bytes)
    {
        using var output = new MemoryStream();
        using (var gzip = new GZipStream(output, CompressionLevel.Fastest)) gzip.Write(bytes, 0, bytes.Length);
        return output.ToArray();
    }

    /// <summary>Adds the caller's idempotency key, or a random one.</summary>
    public Call WithKey(string? key)
    {
        if (key is not null && (key.Length > KeyLengthMax || !Addresses.IsVisibleAscii(key)))
        {
            throw new GalooException($"an idempotency key must have 1 to {KeyLengthMax} visible ASCII characters");
        }
        Headers["Idempotency-Key"] = key ?? Guid.NewGuid().ToString("N");
        return this;
    }

    /// <summary>Routes the request if it names exactly one player.</summary>
    public Call ForPlayers(IEnumerable<string> playerIds)
    {
        PlayerId = playerIds.Distinct().Take(2).ToArray() is [var only] ? only : null;
        return this;
    }

    /// <summary>Omits the parts of the response that the client derives. An older server still sends them.</summary>
    public Call WithoutCopies()
    {
        Headers["Galoo-Omit"] = "state, put-values";
        return this;
    }
}
