namespace Galoo;

/// <summary>The writes of one transaction: at most 2,048, to at most 256 players. It is not thread-safe.</summary>
public class Writes
{
    internal Writes() { }

    internal List<PlayerWrite> Items { get; } = [];

    /// <summary>Adds a write. A player may have several.</summary>
    public PlayerWrite Player(string playerId)
    {
        var write = new PlayerWrite(playerId);
        Items.Add(write);
        return write;
    }
}

/// <summary>Writes that are applied together or not at all. Nothing is sent or locked before the commit.</summary>
public sealed class Transaction : Writes
{
    private readonly GalooClient _client;

    internal Transaction(GalooClient client) => _client = client;

    /// <summary>Applies the writes exactly once.</summary>
    /// <param name="key">The idempotency key, random by default. A repeated key gets the first result.</param>
    /// <param name="conservation">The conserved sums that may change.</param>
    /// <param name="cancellationToken">Ends the wait, but not necessarily the write.</param>
    /// <exception cref="RejectedException">A precondition, a bound or an invariant failed.</exception>
    public Task<Committed> CommitAsync(
        string? key = null, Conservation? conservation = null, CancellationToken cancellationToken = default) =>
        _client.CommitAsync(this, key, conservation, cancellationToken);
}

/// <summary>Lets a write change sums that invariants otherwise conserve.</summary>
public sealed class Conservation
{
    /// <summary>Every conserved sum may grow.</summary>
    public bool Source { get; set; }

    /// <summary>Every conserved sum may shrink.</summary>
    public bool Sink { get; set; }

    /// <summary>The invariants whose sums may grow.</summary>
    public IEnumerable<string>? Sources { get; set; }

    /// <summary>The invariants whose sums may shrink.</summary>
    public IEnumerable<string>? Sinks { get; set; }

    internal Fields ToFields() => new()
    {
        { "source", Source },
        { "sink", Sink },
        { "sources", Wire.NonEmpty(Sources) },
        { "sinks", Wire.NonEmpty(Sinks) },
    };
}

/// <summary>The result of a transaction.</summary>
public sealed class Committed
{
    internal Committed(Value response, Value[] writes)
    {
        Version = response["version"].AsVersion();
        IsDuplicate = response["duplicate"].AsBool();
        Results = writes.Select((write, index) => ValuesOf(write, response["results"][index]["values"])).ToList();
    }

    /// <summary>The version of every cell that the transaction wrote.</summary>
    public ulong Version { get; }

    /// <summary>For each write, the value after each of its mutations. Null for a delete or a merge patch.</summary>
    public IReadOnlyList<IReadOnlyList<Value>> Results { get; }

    /// <summary>An earlier call or attempt with the same key applied the transaction.</summary>
    public bool IsDuplicate { get; }

    /// <summary>The server does not echo the value of a put, so that is taken from the request.</summary>
    private static List<Value> ValuesOf(Value write, Value values) => values.AsArray()
        .Select((value, index) =>
            value.IsNull && write["mutations"][index]["op"] == "put" ? write["mutations"][index]["value"] : value)
        .Select(Wire.Decode)
        .ToList();
}

public sealed partial class GalooClient
{
    /// <summary>Returns an empty transaction.</summary>
    public Transaction Transaction() => new(this);

    internal Task<Committed> CommitAsync(
        Writes writes, string? key, Conservation? conservation, CancellationToken cancellation)
    {
        var encoded = writes.Items.Select(write => write.Encode()).ToArray();
        var body = new Fields { { "writes", encoded }, conservation?.ToFields() ?? [] };
        var call = new Call("POST", "/transactions", body, Effect.IdempotentWrite)
            .WithKey(key)
            .WithoutCopies()
            .ForPlayers(writes.Items.Take(1).Select(write => write.PlayerId));
        return _endpoint.SendAsync(call, response => new Committed(response, encoded), cancellation);
    }
}
