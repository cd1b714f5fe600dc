using Players = System.Collections.Generic.IReadOnlyDictionary<string, Galoo.PlayerState>;

namespace Galoo;

/// <summary>The options of an update. By default, a change of an unselected cell is a conflict too.</summary>
public sealed class UpdateOptions : CellSelection
{
    /// <summary>The conserved sums that may change.</summary>
    public Conservation? Conservation { get; set; }

    /// <summary>The number of conflicts after which the last rejection is thrown. The default is 50.</summary>
    public int Attempts { get; set; } = 50;

    /// <summary>Makes only a change of the selected cell a conflict. Select exactly a family and a qualifier.</summary>
    public bool PerCell { get; set; }

    /// <summary>Returns the one selected cell. A family or a range could gain cells that no check covers.</summary>
    internal (string Family, string Qualifier) OnlyCell()
    {
        var hasMore = (Prefix ?? FromQualifier ?? ToQualifier) is not null || Limit is not null || Reverse;
        if (string.IsNullOrEmpty(Family) || string.IsNullOrEmpty(Qualifier) || hasMore)
        {
            throw new GalooException("PerCell needs a selection of exactly one cell: a Family and a Qualifier only");
        }
        return (Family, Qualifier);
    }
}

public sealed partial class GalooClient
{
    /// <summary>A row's maximum number of cells, so that only its size ends a page.</summary>
    private const int PageCells = 100_000;

    /// <summary>Reads the players, calls your function, commits its writes and returns its result.</summary>
    /// <remarks>
    /// If one of the players changes before the commit, this starts again, so the function must have no side effects.
    /// An exception from it writes nothing.
    /// </remarks>
    public async Task<T> UpdateAsync<T>(IEnumerable<string> playerIds, Func<Players, Writes, Task<T>> decide,
        UpdateOptions? options = null, CancellationToken cancellationToken = default)
    {
        options ??= new UpdateOptions();
        if (options.Attempts < 1) throw new GalooException($"Attempts is {options.Attempts}, but must be positive");
        (string, string)? cell = options.PerCell ? options.OnlyCell() : null;
        var ids = playerIds.Distinct().ToArray();
        var conflict = new RejectedException("a row changed while it was read in pages", "precondition_failed");
        for (var attempt = 0; attempt < options.Attempts; attempt++)
        {
            if (attempt > 0) await Transport.DelayAsync(Clock.Backoff(attempt - 1), cancellationToken).On(Transport);
            var (players, isSnapshot) = await ReadForUpdateAsync(ids, options, cancellationToken).On(Transport);
            if (players is null) continue;

            // The version checks come first, so that a stale read is reported before any rejection that it caused.
            var writes = new Writes();
            foreach (var player in players)
            {
                if (cell is var (family, qualifier))
                {
                    // An absent or expired cell has version 0.
                    var version = player.GetCell(family, qualifier)?.Version ?? 0;
                    writes.Player(player.PlayerId).RequireVersion(family, qualifier, version);
                    continue;
                }
                if (player.Guard is { } guard)
                {
                    writes.Player(player.PlayerId).RequireGuard(guard);
                    continue;
                }
                writes.Player(player.PlayerId).RequireVersion(
                    player.Version ?? throw new GalooException("the server returned no row version", "internal"));
            }
            var result = await decide(players.ToDictionary(player => player.PlayerId), writes).On(Transport);
            // Only the checks prove that players who were read one after another had these states at the same time.
            if (isSnapshot && writes.Items.Count == ids.Length) return result;

            try
            {
                await CommitAsync(writes, null, options.Conservation, cancellationToken).On(Transport);
                return result;
            }
            catch (RejectedException rejected)
            {
                var isCheck = rejected.Write < ids.Length;
                rejected.Write = isCheck ? null : rejected.Write - ids.Length;
                if (!isCheck || rejected.Code != "precondition_failed") throw;
                conflict = rejected;
            }
        }
        throw conflict;
    }

    /// <inheritdoc cref="UpdateAsync{T}(IEnumerable{string}, Func{Players, Writes, Task{T}}, UpdateOptions?,
    /// CancellationToken)"/>
    public Task<T> UpdateAsync<T>(IEnumerable<string> playerIds, Func<Players, Writes, T> decide,
        UpdateOptions? options = null, CancellationToken cancellationToken = default) =>
        UpdateAsync<T>(playerIds, (players, tx) => Task.FromResult(decide(players, tx)), options, cancellationToken);

    /// <summary>Reads the players, awaits your function and commits its writes. A conflict repeats all that.</summary>
    public Task UpdateAsync(IEnumerable<string> playerIds, Func<Players, Writes, Task> decide,
        UpdateOptions? options = null, CancellationToken cancellationToken = default)
    {
        return UpdateAsync<bool>(playerIds, DecideAsync, options, cancellationToken);

        async Task<bool> DecideAsync(Players players, Writes tx)
        {
            await decide(players, tx).On(Transport);
            return true;
        }
    }

    /// <summary>Reads the players, calls your function and commits its writes. A conflict repeats all that.</summary>
    public Task UpdateAsync(IEnumerable<string> playerIds, Action<Players, Writes> decide,
        UpdateOptions? options = null, CancellationToken cancellationToken = default)
    {
        return UpdateAsync<bool>(playerIds, Decide, options, cancellationToken);

        bool Decide(Players players, Writes tx)
        {
            decide(players, tx);
            return true;
        }
    }

    /// <summary>Returns the players, or null after a conflict, and whether they are of one instant.</summary>
    private async Task<(IReadOnlyList<PlayerState>? Players, bool IsSnapshot)> ReadForUpdateAsync(
        string[] ids, UpdateOptions selection, CancellationToken cancellation)
    {
        GalooException tooLarge;
        try
        {
            var fields = selection.ToFields();
            var withRowVersion = fields.Any() && !selection.PerCell;
            fields.Add("with_row_version", withRowVersion);
            return (await ReadAsync(ids, fields, cancellation, withGuard: withRowVersion).On(Transport), true);
        }
        catch (GalooException error) when (error.Message.Contains("the response limit is", StringComparison.Ordinal))
        {
            // The error has no code of its own.
            tooLarge = error;
        }

        var players = new List<PlayerState>();
        try
        {
            foreach (var id in ids)
            {
                if (await ReadInPagesAsync(id, selection, cancellation).On(Transport) is not { } player) return default;
                players.Add(player);
            }
        }
        catch (GalooException error) when (error.Code == "invalid_argument")
        {
            // A server without pages refuses their fields, which would hide the cause.
            throw tooLarge;
        }
        return (players, players.Count == 1);
    }

    /// <summary>Reads the selected cells of a row of any size. Returns null if it changes between pages.</summary>
    private async Task<PlayerState?> ReadInPagesAsync(
        string id, CellSelection selection, CancellationToken cancellation)
    {
        var fields = new Fields { { "limit", PageCells }, selection.ToFields(), { "with_row_version", true } };
        var first = (await ReadAsync([id], fields, cancellation).On(Transport))[0];
        if (selection.Limit is not null) return first;
        var cells = first.Cells.ToList();
        for (var page = first; page.Cursor is not null; cells.AddRange(page.Cells))
        {
            page = (await ReadAsync([id], fields.Set("cursor", page.Cursor), cancellation).On(Transport))[0];
            if (page.Version != first.Version) return null;
        }
        return new PlayerState(id, cells, first.Version);
    }
}
