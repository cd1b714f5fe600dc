namespace Galoo.Tests;

/// <summary>The parts of the API that the driver protocol has no operation for, against a real node.</summary>
internal static class NodeTests
{
    public static async Task AScanAppliesEveryOption(Node node)
    {
        await using var game = new GalooClient(node.Url, node.CreateGame());
        await game.AppendAsync(Enumerable.Range(0, 10).Select(i => new GameEvent(
            "ann", i == 5 ? "other" : "hit", Value.Object(("i", i), ("x", 0)), eventTimeMs: 100 + i)));
        var options = new ScanOptions
        {
            FromMs = 101,
            ToMs = 109,
            EventTypes = ["hit"],
            Where =
            [
                Condition.Ne("i", 7),
                Condition.Gt("i", 0),
                Condition.Ge("i", 0),
                Condition.Lt("i", 99),
                Condition.Le("i", 99),
                Condition.Eq("x", 0),
                Condition.Exists("x"),
                Condition.Absent("y"),
                Condition.In("i", 0, 1, 2, 5, 6, 7, 8, 9),
            ],
            Properties = ["i"],
            NewestFirst = true,
            PageSize = 2,
        };
        var found = new List<string>();
        await foreach (var stored in game.ScanAsync("ann", options)) found.Add(stored.Properties.ToJson());
        Equal(string.Concat(found), """{"i":8}{"i":6}{"i":2}{"i":1}""");
    }

    public static async Task SqlKeepsItsTypes(Node node)
    {
        await using var game = new GalooClient(node.Url, node.CreateGame());
        var time = new DateTimeOffset(2026, 1, 2, 3, 4, 5, 678, TimeSpan.FromHours(2));
        var result = await game.SqlAsync(
            "SELECT '12345678901234567890.12'::numeric(30, 2) a, $1::timestamp b, $2::bytea c, ARRAY[1, 2] d, "
                + "'{\"$bytes\": \"AA==\"}'::jsonb e, 2::float8 f, 2 = ANY($3) g",
            [time, new byte[] { 0, 255 }, Value.Array(1, 2)],
            new() { MaxStaleness = TimeSpan.FromSeconds(1) });
        var row = result.Rows.Single();
        Equal((row[0].AsDecimal(), row[1].AsDateTimeOffset()), (12345678901234567890.12m, time));
        Sequence(row.Skip(2), new byte[] { 0, 255 }, Value.Array(1, 2), Value.Object(("$bytes", "AA==")), 2.0, true);
        Equal((await Fails<GalooException>(() => game.SqlAsync("SELECT nothing"))).Details["sqlstate"], "42703");
    }

    public static async Task ReadsUpdatesAndLeaderboardsApplyTheirOptions(Node node)
    {
        await using var game = new GalooClient(node.Url, node.CreateGame());
        var board = await game.DeclareLeaderboardAsync("maps", new("score", null)
        {
            PartitionByQualifier = true,
            Period = "weekly",
            PeriodsRetained = 3,
            EndEvents = true,
        });
        Equal((board.IsReady, board.Definition.Mode, board.Definition.PeriodsRetained), (true, "best", 3));
        var before = await game.UpdateAsync(["ann"], (players, tx) =>
        {
            tx.Player("ann").Put("score", "cave", 5, Expiry.Never);
            return players["ann"].Get("score", "cave", -1).AsLong();
        });
        var tx = game.Transaction();
        tx.Player("bob").Put("score", "cave", 9, Expiry.Keep);
        var version = (await tx.CommitAsync()).Version;

        var read = await game.GetAsync(
            "bob", new() { Family = "score", Prefix = "c", Versions = 2, WithRowVersion = true });
        Equal((before, read.Version, read.GetCell("score", "cave")?.Version), (-1, version, version));
        var cave = game.Leaderboard("maps", new()
        {
            Partition = "cave",
            AtMs = Clock.UnixMs,
            MaxStaleness = TimeSpan.FromSeconds(5),
            Including = ("bob", version),
        });
        var second = await cave.TopAsync(1, offset: 1);
        Equal((second.Entries.Single().PlayerId, second.Total, second.IsFinalized), ("ann", 2, false));
        Equal(((await cave.RankAsync("bob"))?.Rank, await cave.RankAsync("cy")), (1, null));
    }

    public static async Task AnIndexAndAJobApplyTheirOptions(Node node)
    {
        await using var game = new GalooClient(node.Url, node.CreateGame());
        var tx = game.Transaction();
        tx.Player("ann").Put("account", "name", "Ann").Put("wallet", "gold", 1);
        await tx.CommitAsync();
        var index = await game.DeclareIndexAsync("names", new(new IndexColumn("account", "name")) { Unique = true });
        Equal((index.Definition.Unique, index.Definition.Columns.Single().Qualifier), (true, "name"));

        var job = await game.StartJobAsync("gift", "UPDATE players SET gold = gold + $1 WHERE true", [2],
            new() { RowsPerSecond = 100, Conservation = new() { Source = true } });
        Equal((await job.WaitAsync()).Changed, 1);
        var ann = await game.Index("names", TimeSpan.Zero).FindAsync("Ann", families: ["wallet"]);
        Equal(ann?.Get("wallet", "gold"), 3);
    }
}
