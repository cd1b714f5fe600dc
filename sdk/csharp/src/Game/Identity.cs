using System.Security.Cryptography;

namespace Galoo;

/// <summary>The ids of a device and its pending merges. It is not thread-safe.</summary>
/// <remarks>
/// With the clock's offset, it is the line of <c>state.v1</c>:
/// <c>{"anonymous_id":"device-…","player_id":null,"merges":[{"from":"device-…","to":"ann"}],"offset_ms":0}</c>.
/// The members <c>is_unused</c> and <c>has_tokens</c> follow if they are true.
/// </remarks>
internal sealed class Identity
{
    public const string AnonymousPrefix = "device-";

    private const int MergesMax = 16;

    public string AnonymousId { get; private set; } = AnonymousPrefix + RandomId();

    /// <summary>The anonymous id has no events, so a login needs no merge.</summary>
    public bool IsUnused { get; set; } = true;

    /// <summary>The game has passed a token on this device, in any run.</summary>
    public bool HasTokens { get; set; }

    public string? PlayerId { get; private set; }

    /// <summary>The anonymous ids that are not aliases yet, oldest first.</summary>
    public List<(string From, string To)> Merges { get; } = [];

    /// <summary>The id to which a new event belongs.</summary>
    public string CurrentId => PlayerId ?? AnonymousId;

    /// <summary>Returns 128 random bits in hexadecimal.</summary>
    public static string RandomId()
    {
        var bytes = new byte[16];
        RandomNumberGenerator.Fill(bytes);
        return BitConverter.ToString(bytes).Replace("-", "", StringComparison.Ordinal).ToLowerInvariant();
    }

    public static (Identity Identity, long OffsetMs) Decode(Value state)
    {
        var identity = new Identity
        {
            AnonymousId = state["anonymous_id"].AsString(),
            PlayerId = state["player_id"].StringOrNull(),
            IsUnused = state["is_unused"] == true,
            HasTokens = state["has_tokens"] == true,
        };
        identity.Merges.AddRange(state["merges"].ToList(merge => (merge["from"].AsString(), merge["to"].AsString())));
        return (identity, state["offset_ms"].AsLong());
    }

    public Value Encode(long offsetMs)
    {
        var members = new Dictionary<string, Value>
        {
            ["anonymous_id"] = AnonymousId,
            ["player_id"] = PlayerId,
            ["merges"] = Value.Array(Merges.Select(merge => Value.Object(("from", merge.From), ("to", merge.To)))),
            ["offset_ms"] = offsetMs,
        };
        if (IsUnused) members["is_unused"] = true;
        if (HasTokens) members["has_tokens"] = true;
        return Value.WrapObject(members);
    }

    public void LogIn(string playerId)
    {
        PlayerId = playerId;
        if (IsUnused) return;
        if (Merges.Count == MergesMax) Merges.RemoveAt(0);
        Merges.Add((AnonymousId, playerId));
    }

    /// <summary>The old anonymous id belongs to the player now, so the next guest needs another.</summary>
    public void LogOut()
    {
        PlayerId = null;
        AnonymousId = AnonymousPrefix + RandomId();
        IsUnused = true;
    }
}
