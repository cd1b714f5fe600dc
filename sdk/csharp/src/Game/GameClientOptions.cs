using System.Globalization;
using System.Runtime.InteropServices;
using System.Text;

namespace Galoo;

/// <summary>The settings of a <see cref="GameClient"/>.</summary>
/// <remarks>
/// The callbacks run one at a time, on the <see cref="SynchronizationContext"/> that opened the client, such as Unity's
/// main thread, or without one on the thread pool.
/// </remarks>
/// <param name="url">The ingest listener.</param>
/// <param name="game">The game's name.</param>
public sealed class GameClientOptions(string url, string game)
{
    private const int QueueBytesMin = 256 << 10;
    private const int GameLengthMax = 64;

    /// <summary>The ingest listener.</summary>
    public string Url { get; } = url;

    /// <summary>The game's name.</summary>
    public string Game { get; } = game;

    /// <summary>The key that ships in the game. Without it, events wait for a login with a token.</summary>
    public string? IngestKey { get; set; }

    /// <summary>Logs this player in before the session starts. The default is the previous run's player.</summary>
    public string? PlayerId { get; set; }

    /// <summary>Holds the queue. The default is <c>galoo/GAME</c> in the user's local application data.</summary>
    public string? Directory { get; set; }

    /// <summary>The property <c>build</c> of every event. The default is <c>unknown</c>.</summary>
    public string? Build { get; set; }

    /// <summary>The property <c>platform</c> of every event. It is detected by default.</summary>
    public string? Platform { get; set; }

    /// <summary>The property <c>locale</c> of every event, a BCP 47 tag. It is detected by default.</summary>
    public string? Locale { get; set; }

    /// <summary>The time between deliveries: 10 s by default, and at least 100 ms.</summary>
    public TimeSpan SendInterval { get; set; } = TimeSpan.FromSeconds(10);

    /// <summary>The size above which the oldest events are deleted: 8 MiB by default, and at least 256 KiB.</summary>
    public long QueueBytesMax { get; set; } = 8 << 20;

    /// <summary>A private CA's certificate, in PEM. The default is to trust the system's roots.</summary>
    /// <remarks>Mono and Unity do not support it.</remarks>
    public string? CaPem { get; set; }

    /// <summary>Permits <c>http</c> for a host that is not loopback.</summary>
    public bool AllowPlaintextCredentials { get; set; }

    /// <summary>Requests a token for the current player. It is repeated every 30 s until the game sets one.</summary>
    public Action<TokenRequest>? OnTokenNeeded { get; set; }

    /// <summary>Receives errors, except those that it causes itself. The default writes to standard error.</summary>
    public Action<GameClientError>? OnError { get; set; }

    /// <summary>Runs after files have changed, for a file system that needs to be synced, as in WebGL.</summary>
    public Action? OnFilesChanged { get; set; }

    /// <summary>Replaces the device's clock in tests. It returns Unix milliseconds.</summary>
    public Func<long>? Clock { get; set; }

    /// <summary>Replaces the client's own <see cref="HttpTransport"/>. The client does not dispose it.</summary>
    public Transport? Transport { get; set; }

    /// <summary>The URL below which the game's routes are.</summary>
    internal string GameUrl => Addresses.GameUrl(Url, Game, needsTls: CaPem is not null);

    /// <summary>Validates the options, and returns a copy with the defaults filled in.</summary>
    internal GameClientOptions Resolve()
    {
        if (Url is null) throw new GalooException("the URL of the ingest listener is required");
        if (Game is not [>= 'a' and <= 'z', ..] || Game.Length > GameLengthMax
            || Game.Any(unit => unit is not (>= 'a' and <= 'z' or >= '0' and <= '9' or '_')))
        {
            throw new GalooException(
                $"a game's name must match [a-z][a-z0-9_]* and have at most {GameLengthMax} bytes");
        }
        var gameUrl = GameUrl;
        if (!AllowPlaintextCredentials) Addresses.RequireEncryption(gameUrl);
        if (IngestKey is not null) _ = Addresses.Bearer(IngestKey);
        if (PlayerId is not null) Recorder.CheckName("PlayerId", PlayerId);
        if (Galoo.Clock.CheckTimeout("SendInterval", SendInterval) < TimeSpan.FromMilliseconds(100))
        {
            throw new GalooException($"SendInterval is {Galoo.Clock.Describe(SendInterval)}; the minimum is 0.1 s");
        }
        if (QueueBytesMax < QueueBytesMin)
        {
            throw new GalooException($"QueueBytesMax is {QueueBytesMax}; the minimum is {QueueBytesMin}");
        }
        if (CaPem is not null && Transport is not null)
        {
            throw new GalooException("set either CaPem or Transport, which has its own TLS settings");
        }
        if (Transport is { IsSingleThreaded: true } && SynchronizationContext.Current is null)
        {
            throw new GalooException("a single-threaded transport needs a SynchronizationContext; use the main thread");
        }

        var copy = (GameClientOptions)MemberwiseClone();
        copy.Directory ??= DefaultDirectory();
        copy.Build = CheckLabel("Build", Build ?? "unknown");
        copy.Platform = CheckLabel("Platform", Platform ?? DetectPlatform());
        // A culture with a sort order has a suffix, as in de-DE_phoneb.
        var culture = CultureInfo.CurrentCulture.Name.Split('_')[0];
        copy.Locale = CheckLabel("Locale", Locale ?? (culture.Length > 1 ? culture : "und"));
        return copy;
    }

    private static string CheckLabel(string name, string label)
    {
        _ = ((Value)label).ToJson();
        return Encoding.UTF8.GetByteCount(label) <= Recorder.NameBytesMax
            ? label
            : throw new GalooException($"{name} exceeds {Recorder.NameBytesMax} bytes");
    }

    private static string DetectPlatform()
    {
        (string System, string Name)[] platforms =
        [
            ("ANDROID", "android"),
            ("IOS", "ios"),
            ("BROWSER", "web"),
            ("WINDOWS", "windows"),
            ("OSX", "macos"),
            ("LINUX", "linux"),
        ];
        return platforms.FirstOrDefault(platform => RuntimeInformation.IsOSPlatform(OSPlatform.Create(platform.System)))
            .Name ?? "unknown";
    }

    private string DefaultDirectory()
    {
        var data = Environment.GetFolderPath(
            Environment.SpecialFolder.LocalApplicationData, Environment.SpecialFolderOption.DoNotVerify);
        if (data.Length == 0) throw new GalooException("there is no directory for application data; set Directory");
        return Path.Combine(data, "galoo", Game);
    }
}
