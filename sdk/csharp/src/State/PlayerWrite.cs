namespace Galoo;

/// <summary>The expiry of a written value. The default is the family's time to live.</summary>
/// <remarks>Every mutation, even an increment, replaces the cell's expiry unless it keeps the existing one.</remarks>
public readonly struct Expiry
{
    private readonly TimeSpan? _ttl;
    private readonly long? _atMs;
    private readonly bool _keepsExisting;

    private Expiry(TimeSpan? ttl, long? atMs, bool keepsExisting)
    {
        _ttl = ttl;
        _atMs = atMs;
        _keepsExisting = keepsExisting;
    }

    /// <summary>The value does not expire.</summary>
    public static Expiry Never => new(TimeSpan.Zero, null, false);

    /// <summary>An existing cell keeps its expiry, and a new one gets the family's.</summary>
    public static Expiry Keep => new(null, null, true);

    /// <summary>The value expires after a positive time to live.</summary>
    public static Expiry After(TimeSpan ttl) => ttl > TimeSpan.Zero
        ? new(ttl, null, false)
        : throw new GalooException($"a time to live must be positive, but is {ttl}; see Expiry.Never");

    /// <summary>The value expires at a time in Unix milliseconds. A time in the past deletes the cell.</summary>
    public static Expiry At(long timeMs) => new(null, timeMs, false);

    /// <summary>Applies this expiry only to a new cell. An existing one keeps its own.</summary>
    public Expiry IfNew() => new(_ttl, _atMs, true);

    internal Fields ToFields() =>
        new() { { "ttl_ms", _ttl }, { "expires_at_ms", _atMs }, { "keep_expiry", _keepsExisting } };
}

/// <summary>One player's preconditions, mutations and events. Every method returns the write, for chaining.</summary>
/// <remarks>Preconditions see the state before the transaction, and mutations apply in order.</remarks>
public sealed class PlayerWrite
{
    private readonly List<Value> _preconditions = [];
    private readonly List<Value> _mutations = [];
    private readonly List<Value> _events = [];

    internal PlayerWrite(string playerId) => PlayerId = playerId;

    internal string PlayerId { get; }

    /// <summary>Sets a cell.</summary>
    public PlayerWrite Put(string family, string qualifier, Value value, Expiry expiry = default) =>
        Mutate("put", family, qualifier, value, expiry.ToFields());

    /// <summary>Adds to an integer, which is 0 if it is absent.</summary>
    /// <remarks>A result outside the inclusive bounds rejects the transaction, unless it is clamped to them.</remarks>
    public PlayerWrite Increment(string family, string qualifier, long amount = 1, long? floor = null,
        long? ceiling = null, bool clamp = false, Expiry expiry = default) =>
        Mutate("increment", family, qualifier, amount,
            new() { { "floor", floor }, { "ceiling", ceiling }, { "clamp", clamp }, expiry.ToFields() });

    /// <summary>Keeps the smaller of the cell's number and this one. An absent cell takes this one.</summary>
    public PlayerWrite Min(string family, string qualifier, Value number, Expiry expiry = default) =>
        Mutate("min", family, qualifier, number, expiry.ToFields());

    /// <summary>Keeps the larger of the cell's number and this one. An absent cell takes this one.</summary>
    public PlayerWrite Max(string family, string qualifier, Value number, Expiry expiry = default) =>
        Mutate("max", family, qualifier, number, expiry.ToFields());

    /// <summary>Merges an object into the cell's object, as in RFC 7396. A null member is removed.</summary>
    public PlayerWrite MergePatch(string family, string qualifier, Value patch, Expiry expiry = default) =>
        Mutate("merge_patch", family, qualifier, patch, expiry.ToFields());

    /// <summary>Appends to a list, and optionally keeps only its newest elements.</summary>
    public PlayerWrite Append(
        string family, string qualifier, Value element, int? maxElements = null, Expiry expiry = default) =>
        Mutate("append", family, qualifier, element, new() { { "max_elements", maxElements }, expiry.ToFields() });

    /// <summary>Adds an element to a set, which is a list without duplicates.</summary>
    public PlayerWrite SetAdd(string family, string qualifier, Value element, Expiry expiry = default) =>
        Mutate("set_add", family, qualifier, element, expiry.ToFields());

    /// <summary>Removes an element from a set.</summary>
    public PlayerWrite SetRemove(string family, string qualifier, Value element, Expiry expiry = default) =>
        Mutate("set_remove", family, qualifier, element, expiry.ToFields());

    /// <summary>Deletes a cell.</summary>
    public PlayerWrite Delete(string family, string qualifier) => Add(_mutations, OnCell("delete", family, qualifier));

    /// <summary>Deletes every cell of a family.</summary>
    public PlayerWrite DeleteFamily(string family) => Add(_mutations, OnRow("delete_family").Set("family", family));

    /// <summary>Deletes every cell of the player.</summary>
    public PlayerWrite DeleteRow() => Add(_mutations, OnRow("delete_row"));

    /// <summary>Requires a cell to have this value.</summary>
    public PlayerWrite RequireEquals(string family, string qualifier, Value value) =>
        Add(_preconditions, OnCell("equals", family, qualifier).Set("value", Wire.Encode(value)));

    /// <summary>Requires a cell to be an integer within the inclusive bounds.</summary>
    public PlayerWrite RequireWithin(string family, string qualifier, long? min = null, long? max = null) =>
        Add(_preconditions, new() { OnCell("within", family, qualifier), { "min", min }, { "max", max } });

    /// <summary>Requires a cell to be absent.</summary>
    public PlayerWrite RequireAbsent(string family, string qualifier) =>
        Add(_preconditions, OnCell("absent", family, qualifier));

    /// <summary>Requires the whole row to be absent.</summary>
    public PlayerWrite RequireAbsent() => Add(_preconditions, OnRow("absent"));

    /// <summary>Requires a cell to exist.</summary>
    public PlayerWrite RequireExists(string family, string qualifier) =>
        Add(_preconditions, OnCell("exists", family, qualifier));

    /// <summary>Requires the row to exist.</summary>
    public PlayerWrite RequireExists() => Add(_preconditions, OnRow("exists"));

    /// <summary>Requires a cell to have this version. 0 means absent.</summary>
    public PlayerWrite RequireVersion(string family, string qualifier, ulong version) =>
        Add(_preconditions, OnCell("version", family, qualifier).Set("version", Wire.Text(version)));

    /// <summary>Requires the whole row to have this version. 0 means absent.</summary>
    public PlayerWrite RequireVersion(ulong version) =>
        Add(_preconditions, OnRow("version").Set("version", Wire.Text(version)));

    /// <summary>Stores an event if and only if the transaction commits. The default time is the server's.</summary>
    public PlayerWrite AddEvent(string eventType, Value properties = default, long? eventTimeMs = null) =>
        Add(_events,
            new() { { "event_type", eventType }, { "properties", properties }, { "event_time_ms", eventTimeMs } });

    /// <summary>Returns a copy in the form of the HTTP API.</summary>
    internal Value Encode() => new Fields
    {
        { "player_id", PlayerId },
        { "preconditions", _preconditions.Count > 0 ? Value.Array(_preconditions) : Value.Null },
        { "mutations", _mutations.Count > 0 ? Value.Array(_mutations) : Value.Null },
        { "events", _events.Count > 0 ? Value.Array(_events) : Value.Null },
    };

    internal PlayerWrite RequireGuard(string guard) => Add(_preconditions, OnRow("guard").Set("guard", guard));

    private static Fields OnRow(string op) => new() { { "op", op } };

    // Without these checks, a null would turn a precondition on a cell into one on the row.
    private static Fields OnCell(string op, string family, string qualifier) => OnRow(op)
        .Set("family", family ?? throw new ArgumentNullException(nameof(family)))
        .Set("qualifier", qualifier ?? throw new ArgumentNullException(nameof(qualifier)));

    private PlayerWrite Mutate(string op, string family, string qualifier, Value value, Fields options) =>
        Add(_mutations, new() { OnCell(op, family, qualifier).Set("value", Wire.Encode(value)), options });

    private PlayerWrite Add(List<Value> list, Fields item)
    {
        list.Add(item);
        return this;
    }
}
