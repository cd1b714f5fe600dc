// The C# caller of sdks.py, which describes the command line and the output.
using System.Diagnostics;
using System.Globalization;
using System.Text.Json;
using Galoo;

const int CellBytes = 500;

var options = args.Select(argument => argument.Split('=', 2)).ToDictionary(pair => pair[0], pair => pair[1]);
var clients = int.Parse(options["--clients"], CultureInfo.InvariantCulture);
var players = int.Parse(options["--players"], CultureInfo.InvariantCulture);
var isWrite = options["--workload"] == "write";
var text = File.ReadAllText(options["--payloads"]);
var caFile = Environment.GetEnvironmentVariable("GALOO_CA_CERT");
var store = options["--system"] switch
{
    "galoo-sdk" => OpenSdk(options["--addresses"]),
#if NPGSQL
    "postgres" => OpenNpgsql(new Uri(options["--addresses"])),
#endif
    var other => throw new NotSupportedException($"this build has no driver for {other}"),
};

while (Console.ReadLine() is { } line)
{
    var end = Stopwatch.GetTimestamp() + (long)(double.Parse(line, CultureInfo.InvariantCulture) * Stopwatch.Frequency);
    var byClient = await Task.WhenAll(Enumerable.Range(0, clients).Select(_ => RunClientAsync(end)));
    var sorted = byClient.SelectMany(latenciesMs => latenciesMs).ToArray();
    Array.Sort(sorted);
    double At(int percent) => sorted.ElementAtOrDefault((sorted.Length - 1) * percent / 100);
    Console.WriteLine(JsonSerializer.Serialize(new { calls = sorted.Length, p50_ms = At(50), p99_ms = At(99) }));
}

async Task<List<double>> RunClientAsync(long end)
{
    var latenciesMs = new List<double>();
    while (Stopwatch.GetTimestamp() is var began && began < end)
    {
        var player = $"p{Random.Shared.Next(players)}";
        if (isWrite)
        {
            var offset = Random.Shared.Next(text.Length - CellBytes);
            await store.Write(player, $"{player}:{offset}:{text.Substring(offset, CellBytes)}");
        }
        else if (await store.Read(player) is var value && !value.StartsWith($"{player}:", StringComparison.Ordinal))
        {
            throw new InvalidDataException($"the cell of {player} is {value}");
        }
        var ended = Stopwatch.GetTimestamp();
        if (ended < end) latenciesMs.Add(Stopwatch.GetElapsedTime(began, ended).TotalMilliseconds);
    }
    return latenciesMs;
}

Store OpenSdk(string address)
{
    var game = new GalooClient(address, "bench", new ClientOptions
    {
        ApiKey = Environment.GetEnvironmentVariable("GALOO_API_KEY"),
        CaPem = caFile is null ? null : File.ReadAllText(caFile),
    });
    return new Store(
        async player => (await game.GetAsync(player)).Get("profile", "data").AsString(),
        (player, value) =>
        {
            var tx = game.Transaction();
            tx.Player(player).Put("profile", "data", value);
            return tx.CommitAsync();
        });
}

#if NPGSQL
Store OpenNpgsql(Uri url)
{
    const string Select = "select value from cells where player = $1";
    const string Upsert = "insert into cells values ($1, $2) on conflict (player) do update set value = excluded.value";
    var login = url.UserInfo.Split(':');
    var pool = Npgsql.NpgsqlDataSource.Create(
        $"Host={url.Host};Port={url.Port};Database=postgres;Username={login[0]};Password={login[1]};"
        + $"Maximum Pool Size={clients};No Reset On Close=true;Max Auto Prepare=2;GSS Encryption Mode=Disable;"
        + (caFile is null ? "SSL Mode=Disable" : $"SSL Mode=VerifyFull;Root Certificate={caFile}"));
    return new Store(
        async player => (string)(await ExecuteAsync(Select, player))!,
        (player, value) => ExecuteAsync(Upsert, player, value));

    async Task<object?> ExecuteAsync(string statement, params string[] values)
    {
        await using var command = pool.CreateCommand(statement);
        foreach (var value in values) command.Parameters.Add(new Npgsql.NpgsqlParameter<string> { TypedValue = value });
        return await command.ExecuteScalarAsync();
    }
}
#endif

internal sealed record Store(Func<string, Task<string>> Read, Func<string, string, Task> Write);
