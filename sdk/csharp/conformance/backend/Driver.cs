using System.Globalization;
using static Galoo.Conformance.Protocol;

namespace Galoo.Conformance;

/// <summary>The conformance driver of the backend API. Usage: driver GAME ADDRESS[,ADDRESS...]</summary>
internal sealed class Driver(GalooClient game)
{
    private static readonly Value Done = Value.Object();

    private static async Task Main(string[] arguments)
    {
        var options = new ClientOptions
        {
            CaPem = Environment.GetEnvironmentVariable("GALOO_CA_CERT") is { } file ? File.ReadAllText(file) : null,
            ApiKey = Environment.GetEnvironmentVariable("GALOO_API_KEY"),
            User = Environment.GetEnvironmentVariable("GALOO_USER"),
            Password = Environment.GetEnvironmentVariable("GALOO_PASSWORD"),
        };
        await using var game = new GalooClient(arguments[1], arguments[0], options);
        using var input = new StreamReader(Console.OpenStandardInput());
        using var output = new StreamWriter(Console.OpenStandardOutput()) { AutoFlush = true };
        while (input.ReadLine() is { } line)
        {
            try
            {
                output.WriteLine(Value.Object(("ok", await new Driver(game).HandleAsync(Value.Parse(line)))).ToJson());
            }
            catch (GalooException error)
            {
                output.WriteLine(Value.Object(("error", Render(error))).ToJson());
            }
        }
    }

    private static async Task<Value> Finish(Task call)
    {
        await call;
        return Done;
    }

    private static async Task<Value> RepeatAsync(Value request, Func<Task> call)
    {
        var started = 0;
        var done = 0;
        await Task.WhenAll(Enumerable.Range(0, request.Int("workers")!.Value).Select(async _ =>
        {
            while (Interlocked.Increment(ref started) <= request.Int("count"))
            {
                await call();
                Interlocked.Increment(ref done);
            }
        }));
        return Value.Object(("done", done));
    }

    private Task<Value> HandleAsync(Value request) => request.Text("op") switch
    {
        "append" or "buffer" or "scan" or "subscribe" or "alias" => HandleEventsAsync(request),
        "transact" or "get" or "read" or "tally" or "transfer" or "increments" or "watch" => HandleStateAsync(request),
        "cell_updates" => UpdateCellsAsync(request),
        "top" or "around" or "among" or "page" or "remove" => HandleLeaderboardAsync(request),
        "query" or "find" => HandleIndexAsync(request),
        "sql" or "start_job" or "job" => HandleSqlAsync(request),
        "issue_token" => IssueTokenAsync(request),
        "revoke_tokens" => Finish(game.RevokeTokensAsync(request.Text("player_id")!)),
        "track_changes" => Finish(game.TrackChangesAsync(request.Text("family")!, request.Duration("retention_ms"))),
        "untrack_changes" => Finish(game.UntrackChangesAsync(request.Text("family")!)),
        "list" => ListAsync(request.Text("kind")),
        "drop" => DropAsync(request.Text("kind"), request.Text("name")!),
        _ => Finish(DeclareAsync(request, request.Text("name")!)),
    };

    private async Task<Value> HandleEventsAsync(Value request)
    {
        var events = new List<StoredEvent>();
        switch (request.Text("op"))
        {
            case "append":
                var appended = await game.AppendAsync(request.List("events").Select(EventOf), request.Text("key"));
                return Value.Object(("stored", appended.Stored), ("duplicate", appended.IsDuplicate));
            case "buffer":
                await using (var buffer = game.CreateBuffer())
                {
                    var players = request.Texts("player_ids")!;
                    for (var i = 0; i < request.Int("count"); i++)
                    {
                        var player = players[i % players.Length];
                        await buffer.AddAsync(new(player, request.Text("event_type")!, Value.Object(("i", i))));
                    }
                }
                return Done;
            case "scan":
                await foreach (var stored in game.ScanAsync(request.Text("player_id"))) events.Add(stored);
                return Map(events, Render);
            case "subscribe":
                var options = new SubscribeOptions
                {
                    Cursor = request.Text("cursor"),
                    FromStart = true,
                    PlayerIds = request.Texts("player_ids"),
                    EventTypes = request.Texts("event_types"),
                };
                using (var subscription = await game.SubscribeAsync(options))
                {
                    var type = request.Text("event_type");
                    while (events.Count < request.Int("count"))
                    {
                        var batch = await subscription.NextAsync();
                        events.AddRange(batch!.Events.Where(stored => type is null || stored.EventType == type));
                    }
                    return Value.Object(("events", Map(events, Render)), ("cursor", subscription.Cursor));
                }
            default:
                var aliased = await game.AliasAsync(request.Text("from")!, request.Text("to")!);
                return Value.Object(
                    ("player_id", aliased.PlayerId), ("created", aliased.IsCreated), ("pending", aliased.IsPending));
        }
    }

    private async Task<Value> HandleStateAsync(Value request)
    {
        var ids = request.Texts("player_ids")!;
        var transaction = game.Transaction();
        switch (request.Text("op"))
        {
            case "transact":
                foreach (var write in request.List("writes")) AddWrite(transaction, write);
                var committed = await transaction.CommitAsync(request.Text("key"), ConservationOf(request));
                return Value.Object(
                    ("version", committed.Version.ToString(CultureInfo.InvariantCulture)),
                    ("duplicate", committed.IsDuplicate),
                    ("results", Map(committed.Results, values => Map(values, Tag))));
            case "get":
                return Map(await game.GetManyAsync(ids), Render);
            case "read":
                var options = Select(new ReadOptions { Cursor = request.Text("cursor") }, request);
                var page = await game.GetAsync(request.Text("player_id")!, options);
                return Value.Object(("cells", Map(page.Cells, Render)), ("cursor", page.Cursor));
            case "tally":
                return await Finish(game.UpdateAsync(ids, (players, tx) =>
                {
                    foreach (var (id, player) in players) tx.Player(id).Put("tally", "cells", player.Cells.Count);
                }, Select(new UpdateOptions(), request)));
            case "transfer":
                var from = request.Text("from")!;
                var to = request.Text("to")!;
                var amount = request["amount"].AsLong();
                return await RepeatAsync(request, () => game.UpdateAsync([from, to], (players, tx) =>
                {
                    tx.Player(from).Put("wallet", "gold", players[from].Get("wallet", "gold", 0).AsLong() - amount);
                    tx.Player(to).Put("wallet", "gold", players[to].Get("wallet", "gold", 0).AsLong() + amount);
                }));
            case "increments":
                foreach (var id in ids) transaction.Player(id).Increment("stats", "n");
                return await RepeatAsync(request, () => transaction.CommitAsync());
            default:
                return await WatchAsync(request);
        }
    }

    private async Task<Value> UpdateCellsAsync(Value request)
    {
        var options = Select(new UpdateOptions { PerCell = true }, request);
        var decisions = 0;
        var result = await RepeatAsync(request, () => game.UpdateAsync(request.Texts("player_ids")!, (players, tx) =>
        {
            Interlocked.Increment(ref decisions);
            var (family, qualifier) = (options.Family!, options.Qualifier!);
            foreach (var (id, player) in players)
            {
                tx.Player(id).Put(family, qualifier, player.Get(family, qualifier, 0).AsLong() + 1);
            }
        }, options));
        return Value.Object(("done", result["done"]), ("decisions", decisions));
    }

    private async Task<Value> WatchAsync(Value request)
    {
        using var watch = await game.WatchAsync(new WatchOptions
        {
            Cursor = request.Text("cursor"),
            Start = Enum.Parse<WatchStart>(request.Text("start") ?? "now", ignoreCase: true),
            PlayerIds = request.Texts("player_ids"),
            Families = request.Texts("families"),
        });
        var changes = new List<Change>();
        await foreach (var batch in watch)
        {
            changes.AddRange(batch.Changes);
            if (batch.IsCaughtUp && changes.Count >= request.Int("count")) break;
        }
        return Value.Object(("changes", Map(changes, Render)), ("cursor", watch.Cursor));
    }

    private async Task<Value> HandleLeaderboardAsync(Value request)
    {
        var board = game.Leaderboard(request.Text("leaderboard")!, new() { Partition = request.Text("partition") });
        var player = request.Text("player_id")!;
        switch (request.Text("op"))
        {
            case "top":
                return Render(await board.TopAsync(request.Int("limit")!.Value));
            case "around":
                return Render(
                    await board.AroundAsync(player, request.Int("before")!.Value, request.Int("after")!.Value));
            case "among":
                return Render(await board.AmongAsync(request.Texts("player_ids")!));
            case "page":
                var page = await board.PageAsync(request.Int("limit")!.Value, request.Text("cursor"));
                return Value.Object(("entries", Render(page)), ("cursor", page.Cursor));
            default:
                return Value.Object(("removed", await board.RemoveAsync(player, request.Flag("all_periods"))));
        }
    }

    private async Task<Value> HandleIndexAsync(Value request)
    {
        var index = game.Index(request.Text("name")!);
        if (request["op"] == "find")
        {
            var entry = await index.FindAsync(request.Values("equals"), request.Texts("families"));
            return entry is null ? Value.Array() : Value.Array(Render(entry));
        }
        var page = await index.QueryAsync(new IndexQuery(request.Values("equals"))
        {
            Gt = request.Bound("gt"),
            Gte = request.Bound("gte"),
            Lt = request.Bound("lt"),
            Lte = request.Bound("lte"),
            Prefix = request.Text("prefix"),
            Descending = request.Flag("descending"),
            Limit = request.Int("limit"),
            Cursor = request.Text("cursor"),
            Families = request.Texts("families"),
        });
        return Value.Object(("entries", Map(page.Entries, Render)), ("cursor", page.Cursor));
    }

    private async Task<Value> HandleSqlAsync(Value request)
    {
        var query = request.Text("query")!;
        if (request["op"] == "sql")
        {
            var result = await game.SqlAsync(query, request.Values("parameters"));
            return Value.Object(
                ("columns", Map(result.Columns, column => column.Name)),
                ("rows", Map(result.Rows, row => Map(row, Tag))));
        }
        var job = game.Job(request.Text("name")!);
        var options = new JobOptions { DryRun = request.Flag("dry_run"), Conservation = ConservationOf(request) };
        return request.Text("action") switch
        {
            null => await Finish(game.StartJobAsync(job.Name, query, request.Values("parameters"), options)),
            "status" => Render(await job.GetStatusAsync()),
            "wait" => Render(await job.WaitAsync()),
            "rejections" => Map(await job.GetRejectionsAsync(), row => Value.Object(("player_id", row.PlayerId))),
            "pause" => await Finish(job.PauseAsync()),
            "resume" => await Finish(job.ResumeAsync()),
            "cancel" => await Finish(job.CancelAsync()),
            "drop" => await Finish(job.DropAsync()),
            _ => throw new NotSupportedException($"unknown request {request}"),
        };
    }

    private async Task<Value> IssueTokenAsync(Value request)
    {
        var token = await game.IssueTokenAsync(request.Text("player_id")!, new TokenOptions
        {
            ReadFamilies = request.Texts("read_families"),
            WriteFamilies = request.Texts("write_families"),
            AnonymousId = request.Text("anonymous_id"),
            Ttl = request.Duration("ttl_ms"),
        });
        return Value.Object(
            ("token", token.Token), ("expires_ms", token.ExpiresMs), ("anonymous_id", token.AnonymousId));
    }

    private Task DeclareAsync(Value request, string name) => request.Text("op") switch
    {
        "declare_property_index" => game.DeclarePropertyIndexAsync(name),
        "declare_entity_kind" => game.DeclareEntityKindAsync(name, request.Text("prefix")),
        "declare_index" => game.DeclareIndexAsync(name, new IndexDefinition([.. request.List("columns").Select(
            column => new IndexColumn(column.Text("family")!, column.Text("qualifier"), column.Texts("path") ?? []))])
        {
            Unique = request.Flag("unique"),
            IgnoreCase = request.Flag("ignore_case"),
            IdPrefix = request.Text("id_prefix") ?? "",
        }),
        "declare_leaderboard" => game.DeclareLeaderboardAsync(name, LeaderboardOf(request)),
        _ => throw new NotSupportedException($"unknown request {request}"),
    };

    private async Task<Value> ListAsync(string? kind) => kind switch
    {
        "index" => Map(await game.ListIndexesAsync(), item => item.Name),
        "property_index" => Map(await game.ListPropertyIndexesAsync(), item => item.Name),
        "entity_kind" => Map(await game.ListEntityKindsAsync(), item => item.Name),
        "leaderboard" => Map(await game.ListLeaderboardsAsync(), item => item.Name),
        "job" => Map(await game.ListJobsAsync(), item => item.Name),
        _ => throw new NotSupportedException($"unknown kind {kind}"),
    };

    private async Task<Value> DropAsync(string? kind, string name) => Value.Object(("dropped", await (kind switch
    {
        "index" => game.DropIndexAsync(name),
        "property_index" => game.DropPropertyIndexAsync(name),
        "entity_kind" => game.DropEntityKindAsync(name),
        "leaderboard" => game.DropLeaderboardAsync(name),
        _ => throw new NotSupportedException($"unknown kind {kind}"),
    })));
}
