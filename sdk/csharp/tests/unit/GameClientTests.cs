using System.Collections.Concurrent;
using System.Net;
using System.Net.Sockets;
using System.Text;

namespace Galoo.Tests;

/// <summary>The cases that the suite in sdk/conformance cannot reach from outside.</summary>
internal static class GameClientTests
{
    public static void TheFilesHaveTheirGoldenBytes()
    {
        Equal(Encoding.UTF8.GetString(Lines.Encode("123456789"u8.ToArray())), "cbf43926 123456789\n");
        const string State =
            """{"anonymous_id":"d2","player_id":"ann","merges":[{"from":"d1","to":"ann"}],"offset_ms":-5}""";
        var (identity, offsetMs) = Identity.Decode(Value.Parse(State));
        Equal(identity.Encode(offsetMs).ToJson(), State);
    }

    public static void ARecordWithInvalidArgumentsNeverThrows()
    {
        using var device = new Device(Refused);
        using (var client = device.Open())
        {
            bool[] accepted =
            [
                client.Record(null!),
                client.Record("\ud800"),
                client.Record("e", ("a", new byte[1])),
                client.Record("e", ("a", 1), ("a", 2)),
                client.Record("e", (null!, 1)),
                client.Record("e", Value.Array(1, 2)),
                client.Record("e", ("a", new string('é', 9000))),
                client.Record("e", ("a", new string('\0', 2800))),
                client.Record("e", ("a", "\ud800")),
                client.Record("e", ("\ud800", 1)),
                client.Record("e", ("a", Value.Parse("0." + new string('1', 17_000)))),
            ];
            True(!accepted.Contains(true));
            True(client.Record("🎮", ("a", Value.Array(1, 2))) && client.Pending == 2);
        }
        Equal(device.Lost("invalid_argument"), 11);
    }

    public static async Task ARecordTakesTheUsualTypesOfAGame()
    {
        using var device = new Device(Accept);
        using var client = device.Open();
        var time = new DateTime(2026, 1, 2, 3, 4, 5, DateTimeKind.Utc);
        True(client.Record("e", ("hash", ulong.MaxValue), ("price", 4.99m), ("whole", 5m), ("day", DayOfWeek.Monday),
            ("at", time), ("id", Guid.Empty), ("list", Value.Array(1, float.NaN))));
        var boxed = new Dictionary<string, object>
        {
            ["hash"] = ulong.MaxValue,
            ["price"] = 4.99m,
            ["whole"] = 5m,
            ["day"] = DayOfWeek.Monday,
            ["at"] = time.ToLocalTime(),
            ["id"] = Guid.Empty,
            ["list"] = new List<object> { (short)1, double.PositiveInfinity },
        };
        True(client.Record("e", boxed));
        var cyclic = new Dictionary<string, object?> { ["version"] = new Version(1, 2), ["never"] = DateTime.MinValue };
        cyclic["self"] = cyclic;
        True(client.Record("cyclic", cyclic));
        client.Flush();
        await Until(() => client.Pending == 0);

        var sent = string.Concat(device.Script.Requests.Select(TextOf));
        const string Expected = """{"hash":18446744073709551615,"price":4.99,"whole":5.0,"day":"Monday","at":"""
            + """ "2026-01-02T03:04:05.000000Z","id":"00000000-0000-0000-0000-000000000000","list":[1,null],""";
        Equal(sent.Split(Expected.Replace(" ", "", StringComparison.Ordinal)).Length, 3);
        Contains(sent, """{"version":"1.2","never":"0001-01-01T00:00:00.000000Z","self":null,""");
    }

    public static async Task TheSystemsProxyIsUsed()
    {
        using var proxy = new TcpListener(IPAddress.Loopback, 0);
        proxy.Start();
        var port = ((IPEndPoint)proxy.LocalEndpoint).Port;
        var previous = HttpClient.DefaultProxy;
        HttpClient.DefaultProxy = new WebProxy($"http://127.0.0.1:{port}");
        try
        {
            // This host is not loopback for the client, and yet no request to it could leave the machine.
            using var directory = new TemporaryDirectory();
            using var client = GameClient.Open(new($"http://0.0.0.0:{port}", "g")
            {
                IngestKey = "key",
                PlayerId = "ann",
                Directory = directory.Path,
                AllowPlaintextCredentials = true,
                OnError = _ => { },
            });
            using var connection = await proxy.AcceptTcpClientAsync();
            using var reader = new StreamReader(connection.GetStream());
            Equal(await reader.ReadLineAsync(), $"POST http://0.0.0.0:{port}/v1/games/g/events HTTP/1.1");
        }
        finally
        {
            HttpClient.DefaultProxy = previous;
        }
    }

    public static async Task ARecordCopiesItsProperties()
    {
        using var device = new Device(Accept);
        using var client = device.Open();
        (string, Value)[] reused = [("speed", 0.1f), ("build", "own")];
        client.Record("e", reused);
        reused[0] = ("speed", 2);
        client.Flush();
        await Until(() => client.Pending == 0);
        var properties = device.Sent("e").Single()["properties"];
        Equal((properties["speed"], properties["build"], properties["locale"]), (0.1, "own", "tr-TR"));
    }

    public static async Task AnErrorCallbackCannotLoop()
    {
        using var device = new Device(Accept);
        GameClient? client = null;
        var calls = 0;
        device.Options.OnError = _ =>
        {
            client!.Record("");
            Interlocked.Increment(ref calls);
        };
        client = device.Open();
        client.Record("");
        await Until(() => Volatile.Read(ref calls) > 0);
        client.Dispose();
        Equal(calls, 1);
    }

    public static void ADirectoryHasAtMostSixteenClients()
    {
        using var device = new Device(Refused);
        var first = device.Open();
        var others = Enumerable.Range(0, 15).Select(_ => device.Open()).ToList();
        Equal(Throws<GalooException>(() => device.Open()).Code, "storage");
        others.ForEach(other => other.Dispose());
        first.Dispose();
        True(!first.Record("late"));
        using var second = device.Open();
        Equal((second.AnonymousId, second.Pending), (first.AnonymousId, 16 * 2 + 1));
    }

    public static async Task FailedWritesKeepEventsUntilTheBufferIsFull()
    {
        using var device = new Device(Accept);
        // The state cannot be written while a directory has the name of its temporary file.
        var obstacle = Directory.CreateDirectory(device.Directory.File("state.v1.new"));
        using (var client = device.Open())
        {
            Equal(Enumerable.Range(0, 12_000).Count(i => client.Record("e", ("i", i))), Recorder.BufferEventsMax - 1);
            client.Flush();
            True(device.Script.Requests.IsEmpty);
            obstacle.Delete();
            client.Flush();
            await Until(() => client.Pending == 0);
        }
        Equal((device.Errors.Count(error => error.Code == "storage"), device.Lost("queue_full")), (1, 2001));
        Sequence(
            device.Sent("e").Select(item => (int)item["properties"]["i"].AsLong()), [.. Enumerable.Range(0, 9999)]);
    }

    public static async Task AFailedWriteContinuesInANewSegment()
    {
        using var device = new Device(Accept);
        device.Options.IngestKey = null;
        using (var client = device.Open())
        {
            client.Flush();
            // Another id needs the next segment.
            File.CreateSymbolicLink(
                device.Directory.File("0000000002.v1.queue"), device.Directory.File("missing/file"));
            client.Login("ann");
            client.Record("e");
            client.Flush();
            await Until(() => device.Errors.Any(error => error.Code == "storage"));
            File.Delete(device.Directory.File("0000000002.v1.queue"));
        }
        device.Options.IngestKey = "key";
        using var next = device.Open();
        next.Flush();
        await Until(() => next.Pending == 0);
        Equal((device.Sent("e").Count(), device.Lost("corrupt")), (1, 0));
    }

    public static async Task ConcurrentRecordsAreEachSentOnceAndInOrder()
    {
        using var device = new Device(Accept);
        using var client = device.Open();
        await Task.WhenAll(Enumerable.Range(0, 4).Select(thread => Task.Run(() =>
        {
            for (var i = 0; i < 2000; i++)
            {
                True(client.Record($"t{thread}", ("i", i)));
                if (i % 300 == 0) client.Flush();
            }
        })));
        client.Flush();
        await Until(() => client.Pending == 0);
        for (var thread = 0; thread < 4; thread++)
        {
            var numbers = device.Sent($"t{thread}").Select(item => (int)item["properties"]["i"].AsLong());
            Sequence(numbers, [.. Enumerable.Range(0, 2000)]);
        }
    }

    public static async Task AHangingRequestDelaysNeitherWritesNorTheClose()
    {
        using var device = new Device(new TaskCompletionSource<object>().Task);
        var client = device.Open();
        client.Flush();
        await Until(() => !device.Script.Requests.IsEmpty);
        client.Record("during");
        await Until(() => Directory.GetFiles(device.Directory.Path, "*.queue").Length == 2);
        await client.CloseAsync();
        using var next = device.Open();
        Equal(next.Pending, 4);
    }

    public static async Task AResponseAfterAnOptOutChangesNothing()
    {
        var response = new TaskCompletionSource<object>();
        using var device = new Device(response.Task, Accept);
        using var client = device.Open();
        client.Flush();
        await Until(() => !device.Script.Requests.IsEmpty);
        client.OptOut();
        Sequence(Directory.GetFiles(device.Directory.Path).Select(Path.GetFileName).Order(), "lock", "opted-out");
        client.OptIn();
        client.Flush();
        response.SetResult(Accept(device.Script.Requests.First()));
        await Until(() => client.Pending == 0);
        Equal(device.Sent("login").Last()["player_id"], client.AnonymousId);
        True(!File.Exists(device.Directory.File("opted-out")));
    }

    public static async Task OnlyACompleteResultDeletesASegment()
    {
        string[] incomplete =
        [
            "[]",
            """{"results":[]}""",
            """{"results":[7]}""",
            $$"""{"results":[{"status":"error","error":{{ErrorJson("unavailable", true)}}}]}""",
        ];
        using var device = new Device(
            [.. incomplete, Response(400, "<html>"), new InvalidOperationException(), Accept]);
        using (var client = device.Open())
        {
            client.Flush();
            await Until(() =>
            {
                client.Resume();
                return client.Pending == 0;
            });
            Equal(device.Script.Requests.Count, 7);
        }
        Equal(device.Errors.Single().Code, "unavailable");
    }

    private sealed class Device : IDisposable
    {
        public Device(params object[] outcomes)
        {
            Script = new Script(outcomes);
            Options = new GameClientOptions("https://ingest.example", "g")
            {
                IngestKey = "key",
                Directory = Directory.Path,
                SendInterval = TimeSpan.FromHours(1),
                Transport = Script,
                OnError = Errors.Enqueue,
            };
        }

        public TemporaryDirectory Directory { get; } = new();

        public ConcurrentQueue<GameClientError> Errors { get; } = new();

        public Script Script { get; }

        public GameClientOptions Options { get; }

        public GameClient Open() => GameClient.Open(Options);

        public long Lost(string code) => Errors.Where(error => error.Code == code).Sum(error => error.EventsLost);

        public IEnumerable<Value> Sent(string type) =>
            Script.Requests.SelectMany(EventsOf).Where(item => item["event_type"] == type);

        public void Dispose() => Directory.Dispose();
    }
}
