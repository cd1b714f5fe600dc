namespace Galoo;

/// <summary>Records events on a player's device, queues them while it is offline, and stores each once.</summary>
/// <remarks>
/// It is thread-safe. Only <see cref="Open"/> throws; every other error goes to
/// <see cref="GameClientOptions.OnError"/>. docs/backends/game-clients.md specifies the behaviour.
/// </remarks>
public sealed partial class GameClient : IDisposable
{
    private static readonly TimeSpan CloseTimeout = TimeSpan.FromSeconds(2);

    private readonly GameClientOptions _options;
    private readonly Callbacks _callbacks;
    private readonly Transport _transport;
    private readonly Store _store;
    private readonly Uploader _uploader;
    private readonly Task _deliveries;
    // It is also the lock of the mutable fields of this class.
    private readonly Recorder _recorder;
    private readonly Signal _changed;
    private bool _isClosed;

    private GameClient(GameClientOptions options)
    {
        _options = options;
        _callbacks = new Callbacks(options);
        var clock = new ClientClock(options.Clock ?? (() => Clock.UnixMs), () => (long)Clock.Now.TotalMilliseconds);
        _recorder = new Recorder(clock, _callbacks, options.SendInterval);
        _transport = options.Transport ?? HttpTransport.ForGame(options.GameUrl, options.CaPem);
        _changed = new Signal(_recorder, _transport);
        try
        {
            _store = new Store(options, _recorder, _callbacks);
        }
        catch (Exception error) when (SegmentQueue.IsStorageError(error) || error is ArgumentException)
        {
            DisposeTransport();
            var code = error is ArgumentException ? "invalid_argument" : "storage";
            throw new GalooException(
                $"cannot use the directory \"{options.Directory}\": {error.Message}", code, default, error);
        }
        _uploader = new Uploader(options, _transport, _recorder, _store, _callbacks);
        if (_recorder.Identity is not null)
        {
            _recorder.EnsureSession();
            if (options.PlayerId is not null) _recorder.LogIn(options.PlayerId);
        }
        _ = StartWorker(WriteAsync);
        _deliveries = StartWorker(DeliverAsync);
    }

    /// <summary>The device's id before a login, or null after an opt-out. Send it to your backend at login.</summary>
    public string? AnonymousId
    {
        get { lock (_recorder) return _recorder.Identity?.AnonymousId; }
    }

    /// <summary>The player who is logged in, or null. A login lasts across restarts.</summary>
    public string? PlayerId
    {
        get { lock (_recorder) return _recorder.Identity?.PlayerId; }
    }

    /// <summary>Whether the player has opted out.</summary>
    public bool IsOptedOut => AnonymousId is null;

    /// <summary>The number of events in the buffer and the queue.</summary>
    public int Pending
    {
        get { lock (_recorder) return _recorder.Count + _store.Queue.Events; }
    }

    private bool IsRecording => !_isClosed && _recorder.Identity is not null;

    /// <summary>Loads the directory, starts a session and starts a delivery.</summary>
    /// <exception cref="GalooException">An option is invalid, or the directory is unusable.</exception>
    public static GameClient Open(GameClientOptions options) => new(options.Resolve());

    /// <summary>Copies an event into memory, as in <c>Record("win", ("level", 3))</c>. It does no I/O.</summary>
    /// <returns>Whether the event was accepted.</returns>
    public bool Record(string eventType, params (string Name, Value Value)[] properties)
    {
        EventProperties encoded;
        try
        {
            Recorder.CheckName("an event type", eventType);
            if (eventType.StartsWith("galoo.", StringComparison.Ordinal))
            {
                throw new GalooException($"the event type \"{eventType}\" is reserved");
            }
            encoded = new EventProperties(properties);
        }
        catch (GalooException error)
        {
            return Refuse(error.Message, eventsLost: 1);
        }
        lock (_recorder)
        {
            if (!IsRecording || !_recorder.Record(eventType, encoded)) return false;
            if (encoded.NonFiniteName is { } name)
            {
                _callbacks.Report(
                    "invalid_argument", $"NaN or an infinity in \"{name}\" of \"{eventType}\" was recorded as null");
            }
            // A burst must not wait for the next second.
            if (_recorder.Buffer.Count == EarlyWriteEvents) _changed.Notify();
            return true;
        }
    }

    /// <summary>Copies an event whose properties are a JSON object into memory. It does no I/O.</summary>
    /// <returns>Whether the event was accepted.</returns>
    public bool Record(string eventType, Value properties) => properties.Kind switch
    {
        ValueKind.Null => Record(eventType),
        ValueKind.Object => Record(eventType, [.. properties.AsObject().Select(member => (member.Key, member.Value))]),
        _ => Refuse("the properties of an event must be an object", eventsLost: 1),
    };

    /// <summary>Records further events for a player. A token lets the client merge the anonymous id.</summary>
    public void Login(string playerId, string? token = null)
    {
        if (!TryParse(playerId, token, out var parsed)) return;
        lock (_recorder)
        {
            if (!IsRecording) return;
            _recorder.LogIn(playerId);
            if (parsed is not null) _recorder.SetToken(parsed);
            RequestDelivery();
        }
    }

    /// <summary>Ends the session and creates a new anonymous id. The player's events stay in the queue.</summary>
    public void Logout()
    {
        lock (_recorder)
        {
            if (IsRecording) _recorder.LogOut();
        }
    }

    /// <summary>Replaces a player's token, and starts a delivery. It logs no player in.</summary>
    public void SetToken(string playerId, string token)
    {
        if (!TryParse(playerId, token ?? "", out var parsed)) return;
        lock (_recorder)
        {
            if (!IsRecording) return;
            _recorder.SetToken(parsed!);
            RequestDelivery();
        }
    }

    /// <summary>Returns when the buffer is on disk. It starts a delivery, but does not wait for that.</summary>
    public void Flush()
    {
        lock (_recorder)
        {
            _recorder.Tick();
            _recorder.ReleaseStart();
        }
        _store.Save();
        lock (_recorder) RequestDelivery();
    }

    /// <summary>The game goes into the background: records <c>pause</c>, and flushes.</summary>
    public void Pause()
    {
        lock (_recorder)
        {
            if (!_isClosed) _recorder.Pause();
        }
        Flush();
    }

    /// <summary>The game is back: starts a session if none is open, ends a backoff, and starts a delivery.</summary>
    public void Resume()
    {
        lock (_recorder)
        {
            if (_isClosed) return;
            _recorder.Resume();
            ResetBackoff();
            RequestDelivery();
        }
    }

    /// <summary>Deletes all events, ids and tokens. Until <see cref="OptIn"/>, nothing is recorded or sent.</summary>
    public void OptOut()
    {
        lock (_recorder)
        {
            if (_isClosed) return;
        }
        _store.OptOut();
        CancelRequest();
    }

    /// <summary>Ends an opt-out with a new anonymous id and a new session.</summary>
    public void OptIn()
    {
        lock (_recorder)
        {
            if (_isClosed || _recorder.Identity is not null) return;
            _recorder.Identity = new Identity();
            _recorder.EnsureSession();
        }
        _store.Save();
    }

    /// <summary>Records <c>logout</c>, flushes, and delivers for up to 2 seconds. Later calls do nothing.</summary>
    public async Task CloseAsync()
    {
        if (!BeginClose()) return;
        await _changed.WaitAsync(() => _hasDelivered, CloseTimeout, default).On(_transport);
        EndClose();
    }

    /// <summary>Like <see cref="CloseAsync"/>, but blocks. With a single-threaded transport, it only flushes.</summary>
    public void Dispose()
    {
        if (!BeginClose()) return;
        if (!_transport.IsSingleThreaded) _deliveries.Wait(CloseTimeout);
        EndClose();
        // The context may never run again.
        _callbacks.Run();
    }

    private bool BeginClose()
    {
        lock (_recorder)
        {
            if (_isClosed) return false;
            if (IsRecording) _recorder.EndSession();
            _isClosed = true;
            _changed.Notify();
        }
        _store.Save();
        return true;
    }

    private void EndClose()
    {
        // A merge may have completed since the flush.
        _store.Save();
        _store.Dispose();
        CancelRequest();
        DisposeTransport();
    }

    private void DisposeTransport()
    {
        if (_options.Transport is null) ((HttpTransport)_transport).Dispose();
    }

    private bool TryParse(string playerId, string? token, out Token? parsed)
    {
        parsed = null;
        try
        {
            Recorder.CheckName("a player id", playerId);
            if (token is not null) parsed = new Token(playerId, Addresses.Bearer(token));
            return true;
        }
        catch (GalooException error)
        {
            return Refuse(error.Message, eventsLost: 0);
        }
    }

    private bool Refuse(string message, int eventsLost)
    {
        lock (_recorder)
        {
            if (IsRecording) _callbacks.Report("invalid_argument", message, eventsLost);
        }
        return false;
    }
}
