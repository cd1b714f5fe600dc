using System.Collections.Concurrent;
using UnityEngine;
using UnityEngine.Networking;

namespace Galoo.Tests;

/// <summary>Runs the Unity package on the stand-in for the engine, against a real node.</summary>
internal static class UnityTests
{
    public static void InWebGLTheGameClientUsesOnlyTheMainThread(Node node) => MainThread.Run(node, async name =>
    {
        using var data = new TemporaryDirectory();
        Application.persistentDataPath = data.File("hash");
        Application.platform = RuntimePlatform.WebGLPlayer;
        await using var backend = new GalooClient(node.Url, name, new() { Transport = new UnityWebRequestTransport() });
        var syncs = 0;
        var client = GalooUnity.Open(new GameClientOptions(node.IngestUrl, name)
        {
            OnFilesChanged = () => syncs++,
            OnTokenNeeded = async request => request.SetToken(
                (await backend.IssueTokenAsync(request.PlayerId, new() { AnonymousId = request.AnonymousId })).Token),
        });
        var host = (GameObject)UnityEngine.Object.Persistent!;
        client.Record("menu", ("padding", new string('x', 2000)));
        client.Login("ann");
        host.SendMessage("OnApplicationFocus", false);
        host.SendMessage("OnApplicationFocus", true);
        await Until(() => client.Pending == 0);
        await client.CloseAsync();
        host.SendMessage("OnDisable");

        var events = await backend.SqlAsync("SELECT event_type, platform, build FROM events ORDER BY event_time, seq");
        Sequence(events.Rows.Select(row => string.Join(" ", row)),
            "login web 4.5.6", "menu web 4.5.6", "pause web 4.5.6", "logout web 4.5.6");
        Equal((syncs > 0, Debug.Warnings.Count, UnityWebRequest.Live), (true, 0, 0));
    });

    public static void InWebGLAnOptOutSurvivesAChangeOfTheUrl() => MainThread.Run(isAlone: false, test: () =>
    {
        using var data = new TemporaryDirectory();
        Application.platform = RuntimePlatform.WebGLPlayer;
        GameClient OpenAt(string hash)
        {
            Application.persistentDataPath = data.File(hash);
            return GalooUnity.Open(new GameClientOptions("https://ingest.example", "g")
            {
                Transport = new Script(Accept),
                OnFilesChanged = () => { },
            });
        }

        // Release 0.3.0 kept a directory for each URL.
        Directory.CreateDirectory(data.File("first/galoo/g"));
        File.WriteAllText(data.File("first/galoo/g/opted-out"), "");
        Directory.CreateDirectory(data.File("second/galoo/g"));
        string? anonymousId;
        using (var client = OpenAt("second"))
        {
            True(client.IsOptedOut);
            client.OptIn();
            anonymousId = client.AnonymousId;
        }
        using (var client = OpenAt("third"))
        {
            Equal(client.AnonymousId, anonymousId);
            client.OptOut();
        }
        using (var client = OpenAt("fourth")) True(client.IsOptedOut);
        return Task.CompletedTask;
    });

    public static void InWebGLTheBackendApiUsesOnlyTheMainThread(Node node) => MainThread.Run(node, async name =>
    {
        var options = new ClientOptions { Transport = new UnityWebRequestTransport() };
        await using var game = new GalooClient([Node.FreeAddresses(1)[0], node.Url], name, options);
        await game.TrackChangesAsync("inbox");
        using (var watch = await game.WatchAsync())
        {
            await game.UpdateAsync(["ann"], (_, tx) => { tx.Player("ann").Put("inbox", "gift", 1); });
            await foreach (var batch in watch)
            {
                if (batch.Changes is [{ Qualifier: "gift" }]) break;
            }
        }
        await using (var buffer = game.CreateBuffer()) await buffer.AddAsync(new("ann", "opened"));
        await foreach (var stored in game.ScanAsync("ann")) Equal(stored.EventType, "opened");
        var untracked = await Fails<GalooException>(() => game.WatchAsync(new() { Families = ["x"] }));
        Equal(untracked.Code, "failed_precondition");
        Equal((await Fails<GalooException>(() => game.Leaderboard("x").TopAsync())).Code, "not_found");
        Equal(UnityWebRequest.Live, 0);
    });

    public static void OnADeviceTheHooksPauseAndCloseAndCallbacksUseTheMainThread()
    {
        using var data = new TemporaryDirectory();
        Application.persistentDataPath = data.Path;
        Application.platform = RuntimePlatform.Android;
        var script = new Script(Accept);
        MainThread.Run(isAlone: false, test: async () =>
        {
            var threads = new List<int>();
            var client = GalooUnity.Open(new GameClientOptions("https://ingest.example", "g")
            {
                IngestKey = "key",
                Transport = script,
                OnError = _ => threads.Add(Environment.CurrentManagedThreadId),
            });
            var host = (GameObject)UnityEngine.Object.Persistent!;
            host.SendMessage("OnApplicationFocus", false);
            host.SendMessage("OnApplicationPause", true);
            await Task.Run(() => client.Record(""));
            await Until(() => threads.Count > 0 && client.Pending == 0);
            Sequence(threads, Environment.CurrentManagedThreadId);
            host.SendMessage("OnDisable");
            True(!client.Record("late"));
        });
        var sent = script.Requests.SelectMany(EventsOf).Take(2);
        Sequence(sent.Select(item => $"{item["event_type"]} {item["properties"]["platform"]}"),
            "login android", "pause android");
    }
}

/// <summary>Runs posted work once in each frame, as Unity does.</summary>
internal sealed class MainThread : SynchronizationContext
{
    private readonly ConcurrentQueue<(SendOrPostCallback Callback, object? State)> _posted = new();

    public static void Run(Node node, Func<string, Task> test)
    {
        // The command line's pipes use the thread pool.
        var game = node.CreateGame();
        Run(() => test(game));
    }

    /// <summary>With <c>isAlone</c>, the test fails if its work continues on a timer or the thread pool.</summary>
    public static void Run(Func<Task> test, bool isAlone = true)
    {
        var context = new MainThread();
        var empty = ExecutionContext.Capture()!;
        var thread = Environment.CurrentManagedThreadId;
        var foreign = new ConcurrentQueue<string>();
        // The handler runs on every thread that resumes work of the test.
        var tracer = new AsyncLocal<bool>(change =>
        {
            if (change.CurrentValue && Environment.CurrentManagedThreadId != thread)
            {
                foreign.Enqueue(Environment.StackTrace);
            }
        });
        SetSynchronizationContext(context);
        try
        {
            tracer.Value = isAlone;
            var task = test();
            for (; !task.IsCompleted; Thread.Sleep(2))
            {
                for (var count = context._posted.Count; count > 0 && context._posted.TryDequeue(out var work); count--)
                {
                    ExecutionContext.Run(empty, work.Callback.Invoke, work.State);
                }
            }
            task.GetAwaiter().GetResult();
            Sequence(foreign.Take(1));
        }
        finally
        {
            tracer.Value = false;
            SetSynchronizationContext(null);
        }
    }

    public override void Post(SendOrPostCallback d, object? state) => _posted.Enqueue((d, state));
}
