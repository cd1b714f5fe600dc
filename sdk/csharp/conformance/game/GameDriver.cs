namespace Galoo.Conformance;

/// <summary>The conformance driver of the game client. sdk/conformance/README.md describes its protocol.</summary>
internal sealed class GameDriver(string outputPath)
{
    private readonly object _output = new();
    private long _skewMs;

    private static int Main()
    {
        var script = File.ReadAllLines(Environment.GetEnvironmentVariable("GALOO_SCRIPT")!)
            .Select(Value.Parse).ToList();
        var driver = new GameDriver(Environment.GetEnvironmentVariable("GALOO_OUTPUT")!);
        GameClient client;
        try
        {
            client = GameClient.Open(driver.OptionsOf(script[0]));
        }
        catch (GalooException error)
        {
            driver.Print(("error", error.Code), ("message", error.Message), ("events", 0));
            return 1;
        }

        foreach (var command in script)
        {
            var accepted = driver.Run(client, command);
            driver.Print(
                ("done", command["op"]),
                ("anonymous_id", client.AnonymousId),
                ("player_id", client.PlayerId),
                ("is_opted_out", client.IsOptedOut),
                ("accepted", accepted));
            if (command["op"] == "close") return 0;
        }
        Thread.Sleep(Timeout.Infinite);
        return 0;
    }

    private static string? Text(Value value) => value.IsNull ? null : value.AsString();

    private static int Record(GameClient client, Value command)
    {
        var type = command["type"].AsString();
        var properties = command["properties"].AsObject().Select(member => (member.Key, member.Value)).ToArray();
        if (Text(command["nan"]) is { } name) properties = [.. properties, (name, double.NaN)];
        if (command["count"].IsNull) return client.Record(type, Value.Object(properties)) ? 1 : 0;
        return Enumerable.Range(0, (int)command["count"].AsLong())
            .Count(i => client.Record(type, [.. properties, ("i", i)]));
    }

    private GameClientOptions OptionsOf(Value open)
    {
        _skewMs = open["skew_ms"].AsLong();
        var options = new GameClientOptions(open["url"].AsString(), open["game"].AsString())
        {
            Directory = open["directory"].AsString(),
            Build = open["build"].AsString(),
            SendInterval = TimeSpan.FromMilliseconds(open["send_interval_ms"].AsLong()),
            IngestKey = Text(open["ingest_key"]),
            PlayerId = Text(open["player_id"]),
            CaPem = Text(open["ca_file"]) is { } file ? File.ReadAllText(file) : null,
            Clock = () => DateTimeOffset.UtcNow.ToUnixTimeMilliseconds() + Interlocked.Read(ref _skewMs),
            OnError = error => Print(("error", error.Code), ("message", error.Message), ("events", error.EventsLost)),
        };
        if (!open["queue_bytes_max"].IsNull) options.QueueBytesMax = open["queue_bytes_max"].AsLong();
        if (open["tokens"].IsNull) return options;

        var tokens = new Queue<Value>(open["tokens"].AsArray());
        options.OnTokenNeeded = request =>
        {
            Print(("token_needed", request.PlayerId), ("anonymous_id", request.AnonymousId));
            if (tokens.TryDequeue(out var token)) request.SetToken(token.AsString());
        };
        return options;
    }

    /// <summary>Runs a command. For <c>record</c>, returns the number of accepted events.</summary>
    private Value Run(GameClient client, Value command)
    {
        switch (command["op"].AsString())
        {
            case "open": break;
            case "record": return Record(client, command);
            case "login": client.Login(command["player_id"].AsString(), Text(command["token"])); break;
            case "logout": client.Logout(); break;
            case "flush": client.Flush(); break;
            case "pause": client.Pause(); break;
            case "resume": client.Resume(); break;
            case "opt_out": client.OptOut(); break;
            case "opt_in": client.OptIn(); break;
            case "close": client.Dispose(); break;
            case "clock": Interlocked.Exchange(ref _skewMs, command["skew_ms"].AsLong()); break;
            case "sleep": Thread.Sleep((int)command["ms"].AsLong()); break;
            case "drain": while (client.Pending > 0) Thread.Sleep(20); break;
            default: throw new NotSupportedException($"unknown command {command}");
        }
        return Value.Null;
    }

    private void Print(params (string, Value)[] members)
    {
        lock (_output) File.AppendAllText(outputPath, Value.Object(members).ToJson() + "\n");
    }
}
