namespace Galoo;

/// <summary>One version of a cell.</summary>
public sealed class Cell
{
    internal Cell(Value json)
    {
        Family = json["family"].AsString();
        Qualifier = json["qualifier"].AsString();
        Value = Wire.Decode(json["value"]);
        Version = json["version"].AsVersion();
        ExpiresMs = json["expires_ms"].LongOrNull();
    }

    /// <summary>The cell's family.</summary>
    public string Family { get; }

    /// <summary>The cell's name in its family.</summary>
    public string Qualifier { get; }

    /// <summary>The value.</summary>
    public Value Value { get; }

    /// <summary>The version of the write that set it.</summary>
    public ulong Version { get; }

    /// <summary>The expiry in Unix milliseconds, if it has one.</summary>
    public long? ExpiresMs { get; }
}

/// <summary>Cells of one player or entity.</summary>
public abstract class Row
{
    private readonly Dictionary<(string, string), Cell> _newest = [];

    private protected Row(string playerId, IReadOnlyList<Cell> cells)
    {
        PlayerId = playerId;
        Cells = cells;
        // A cell's newest version comes first in a response.
        foreach (var cell in cells) _newest.TryAdd((cell.Family, cell.Qualifier), cell);
    }

    /// <summary>The player.</summary>
    public string PlayerId { get; }

    /// <summary>Every version that was read, in the server's order.</summary>
    public IReadOnlyList<Cell> Cells { get; }

    /// <summary>Returns the newest version of a cell, or null if it is absent or was not read.</summary>
    public Cell? GetCell(string family, string qualifier) => _newest.GetValueOrDefault((family, qualifier));

    /// <summary>Returns the newest value of a cell, or the fallback if it is absent or was not read.</summary>
    public Value Get(string family, string qualifier, Value fallback = default) =>
        GetCell(family, qualifier)?.Value ?? fallback;
}

/// <summary>A player's state. An unknown player has no cells.</summary>
public sealed class PlayerState : Row
{
    internal PlayerState(Value json) : this(
        json["player_id"].AsString(),
        json["cells"].ToList(cell => new Cell(cell)),
        json["version"].IsNull ? null : json["version"].AsVersion())
    {
        Cursor = json["cursor"].StringOrNull();
        Guard = json["guard"].StringOrNull();
    }

    internal PlayerState(string playerId, IReadOnlyList<Cell> cells, ulong? version) : base(playerId, cells) =>
        Version = version;

    /// <summary>The row's version, or 0 if it is absent. Null after a partial read without that option.</summary>
    public ulong? Version { get; }

    /// <summary>Continues a read with a limit. Null after the last page.</summary>
    public string? Cursor { get; }

    /// <summary>For the precondition that these cells are unchanged, if an update has read them.</summary>
    internal string? Guard { get; }
}

/// <summary>Selects cells of a row: a family, and in it one qualifier, a prefix or a range.</summary>
public class CellSelection
{
    /// <summary>The family. The default is all.</summary>
    public string? Family { get; set; }

    /// <summary>One cell of the family.</summary>
    public string? Qualifier { get; set; }

    /// <summary>The start of the qualifiers.</summary>
    public string? Prefix { get; set; }

    /// <summary>The first qualifier of a range.</summary>
    public string? FromQualifier { get; set; }

    /// <summary>The exclusive end of a range.</summary>
    public string? ToQualifier { get; set; }

    /// <summary>The most cells of a page, which also ends at 2 MiB.</summary>
    public int? Limit { get; set; }

    /// <summary>Starts with the last cell.</summary>
    public bool Reverse { get; set; }

    internal virtual Fields ToFields() => new()
    {
        { "family", Family },
        { "qualifier", Qualifier },
        { "prefix", Prefix },
        { "from", FromQualifier },
        { "to", ToQualifier },
        { "limit", Limit },
        { "reverse", Reverse },
    };
}

/// <summary>Selects the cells and versions of a read.</summary>
public sealed class ReadOptions : CellSelection
{
    /// <summary>Reads the state at this time, in Unix milliseconds.</summary>
    public long? AsOfMs { get; set; }

    /// <summary>The number of versions of each cell. The default is 1.</summary>
    public int? Versions { get; set; }

    /// <summary>The cursor of the same player's previous page.</summary>
    public string? Cursor { get; set; }

    /// <summary>Returns the row's version with a partial read too.</summary>
    public bool WithRowVersion { get; set; }

    internal override Fields ToFields() => new()
    {
        base.ToFields(),
        { "as_of_ms", AsOfMs },
        { "versions", Versions },
        { "cursor", Cursor },
        { "with_row_version", WithRowVersion },
    };
}

public sealed partial class GalooClient
{
    /// <summary>Reads up to 4 MiB of a player's state. With a limit, the result has the next page's cursor.</summary>
    public async Task<PlayerState> GetAsync(
        string playerId, ReadOptions? options = null, CancellationToken cancellationToken = default) =>
        (await GetManyAsync([playerId], options, cancellationToken).On(Transport))[0];

    /// <summary>Reads up to 1,000 players at one instant, and returns them in the given order.</summary>
    public Task<IReadOnlyList<PlayerState>> GetManyAsync(
        IEnumerable<string> playerIds, ReadOptions? options = null, CancellationToken cancellationToken = default) =>
        ReadAsync([.. playerIds], options?.ToFields() ?? [], cancellationToken);

    private async Task<IReadOnlyList<PlayerState>> ReadAsync(
        string[] ids, Fields options, CancellationToken cancellation, bool withGuard = false)
    {
        if (ids.Length == 0) return [];
        var call = new Call("POST", "/read", new Fields { { "player_ids", Wire.Strings(ids) }, options });
        if (withGuard) call.Headers["Galoo-Guard"] = "1";
        return await _endpoint.SendAsync(call.WithoutCopies().ForPlayers(ids), Parse, cancellation).On(Transport);

        IReadOnlyList<PlayerState> Parse(Value response)
        {
            var players = response["players"].ToList(json => new PlayerState(json));
            return players.Count == ids.Length
                ? players
                : throw new FormatException($"{players.Count} results for {ids.Length} players");
        }
    }
}
