using System.Text;

namespace Galoo;

/// <summary>An event in the buffer.</summary>
internal readonly struct BufferedEvent(
    string playerId, string type, long timeMs, string sessionId, long number, EventProperties properties)
{
    public string PlayerId { get; } = playerId;

    public byte[] Encode(StringBuilder text, GameClientOptions options)
    {
        var writer = new JsonWriter(text.Clear());
        text.Append("{\"player_id\":");
        writer.WriteString(PlayerId);
        text.Append(",\"event_type\":");
        writer.WriteString(type);
        text.Append(",\"event_time_ms\":");
        writer.Write(timeMs);
        text.Append(",\"event_id\":\"").Append(sessionId).Append('-');
        writer.Write(number);
        text.Append("\",\"properties\":");
        properties.Write(text, sessionId, options);
        return Encoding.UTF8.GetBytes(text.Append('}').ToString());
    }
}

/// <summary>A game client's state in memory: its ids, tokens, clock, session and buffer. It does no I/O.</summary>
/// <remarks>Every use locks the recorder. A frame may wait for that lock, so no thread holds it during I/O.</remarks>
internal sealed class Recorder(ClientClock clock, Callbacks callbacks, TimeSpan sendInterval)
{
    public const int NameBytesMax = 256;
    public const int BufferEventsMax = 10_000;

    /// <summary>The default <c>session_gap</c> of the game metrics.</summary>
    private const long SessionGapMs = 30 * 60 * 1000;
    /// <summary>The time between the events that bridge a longer gap in a session.</summary>
    private const long IdleStepMs = 25 * 60 * 1000;
    /// <summary>A game that runs this long without an event has been abandoned.</summary>
    private const long IdleMsMax = 2 * 60 * 60 * 1000;

    // The bounds of the time for which a session's start is held.
    private static readonly TimeSpan HoldMin = TimeSpan.FromSeconds(1);
    private static readonly TimeSpan HoldMax = TimeSpan.FromSeconds(10);

    private (long TimeMs, TimeSpan Deadline)? _heldStart;
    /// <summary>The time of the session's latest event, or of its latest tick in the foreground.</summary>
    private long _runningMs;
    private bool _isPaused;
    private string? _sessionId;
    private long _sessionEvents;
    private string? _previousId;
    private long _previousMs;

    public ClientClock Clock { get; } = clock;

    /// <summary>Null while the player has opted out.</summary>
    public Identity? Identity { get; set; }

    public Tokens Tokens { get; private set; } = new();

    /// <summary>The events that are not on disk yet, oldest first.</summary>
    public List<BufferedEvent> Buffer { get; } = [];

    /// <summary>The number of events in memory, including a held <c>login</c>.</summary>
    public int Count => Buffer.Count + (_heldStart is null ? 0 : 1);

    /// <summary>A session's start has been released since the latest delivery began.</summary>
    public bool IsDeliveryDue { get; set; }

    /// <summary>Throws unless the text is a valid event type or player id.</summary>
    public static void CheckName(string role, string? name)
    {
        if (string.IsNullOrEmpty(name) || Encoding.UTF8.GetByteCount(name) > NameBytesMax)
        {
            throw new GalooException($"{role} must have 1 to {NameBytesMax} bytes of UTF-8");
        }
        // The worker encodes it later, and must not fail on half of a surrogate pair.
        if (JsonWriter.HasSurrogate(name)) _ = ((Value)name).ToJson();
    }

    public bool Record(string type, EventProperties properties)
    {
        var now = Clock.Read();
        // A session's first event needs capacity for the event that starts the session too.
        var isOpen = IsSessionOpen(now);
        if (!HasCapacity(isOpen ? 1 : 2)) return false;
        if (!isOpen) StartSession(now);
        AppendInSession(type, now, properties);
        return true;
    }

    /// <summary>Starts a session if none is open. Its <c>login</c> is held, because a player may log in next.</summary>
    public void EnsureSession()
    {
        var now = Clock.Read();
        if (!IsSessionOpen(now) && HasCapacity(1)) StartSession(now);
    }

    /// <summary>Buffers a held <c>login</c> for the current id.</summary>
    public void ReleaseStart()
    {
        if (_heldStart is not { } start) return;
        _heldStart = null;
        Append("login", start.TimeMs, default);
        IsDeliveryDue = true;
    }

    /// <summary>Notes that the game is running, which keeps a session open. The worker calls it every second.</summary>
    public void Tick()
    {
        var now = Clock.Read();
        if (!_isPaused && IsSessionOpen(now)) _runningMs = now;
        if (Galoo.Clock.Now >= _heldStart?.Deadline) ReleaseStart();
    }

    public void Pause()
    {
        RecordInSession("pause");
        _isPaused = true;
    }

    public void Resume()
    {
        _isPaused = false;
        if (Identity is not null) EnsureSession();
        Tick();
    }

    public void EndSession()
    {
        ReleaseStart();
        RecordInSession("logout");
        _sessionId = null;
    }

    public void LogIn(string playerId)
    {
        if (Identity!.PlayerId != playerId)
        {
            LogOut();
            Identity.LogIn(playerId);
            EnsureSession();
        }
        ReleaseStart();
    }

    public void LogOut()
    {
        if (Identity!.PlayerId is null) return;
        // A session whose start is still held has no event of this player, so it passes to the next id.
        if (_heldStart is null) EndSession();
        Identity.LogOut();
    }

    public void SetToken(Token token)
    {
        Tokens.Set(token);
        Identity!.HasTokens = true;
    }

    public void Forget()
    {
        Identity = null;
        Tokens = new Tokens();
        Buffer.Clear();
        _sessionId = _previousId = null;
        _heldStart = null;
    }

    private bool IsSessionOpen(long nowMs) => _sessionId is not null && nowMs - _runningMs < SessionGapMs
        && nowMs - (_heldStart?.TimeMs ?? _previousMs) < IdleMsMax;

    private bool HasCapacity(int events)
    {
        if (Count + events <= BufferEventsMax) return true;
        callbacks.Report("queue_full", "the buffer is full, so a new event was dropped", 1);
        return false;
    }

    private void StartSession(long nowMs)
    {
        // The device may have slept since the previous session started.
        ReleaseStart();
        _sessionId = Identity.RandomId();
        _sessionEvents = 0;
        _runningMs = nowMs;
        _heldStart = (nowMs, Galoo.Clock.Now + Galoo.Clock.Min(Galoo.Clock.Max(sendInterval, HoldMin), HoldMax));
    }

    private void RecordInSession(string type)
    {
        var now = Clock.Read();
        if (IsSessionOpen(now) && HasCapacity(1)) AppendInSession(type, now, default);
    }

    private void AppendInSession(string type, long nowMs, EventProperties properties)
    {
        ReleaseStart();
        // The game metrics would end the session at this gap, unless a logout follows, which a kill prevents.
        while (nowMs - _previousMs >= SessionGapMs && Count + 1 < BufferEventsMax)
        {
            Append("pause", _previousMs + IdleStepMs, new EventProperties([("idle", true)]));
        }
        Append(type, nowMs, properties);
        _runningMs = nowMs;
    }

    private void Append(string type, long nowMs, EventProperties properties)
    {
        // After a merge, only the times order the events of two ids.
        var id = Identity!.CurrentId;
        _previousMs = Math.Max(nowMs, id == _previousId ? _previousMs : _previousMs + 1);
        _previousId = id;
        if (Identity.PlayerId is null) Identity.IsUnused = false;
        Buffer.Add(new BufferedEvent(id, type, _previousMs, _sessionId!, ++_sessionEvents, properties));
    }
}
