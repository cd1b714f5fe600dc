namespace Galoo;

/// <summary>The device's clock plus an offset that cancels its changes. It is not thread-safe.</summary>
/// <remarks>The node can only correct an error of the clock that is the same at recording and at sending.</remarks>
internal sealed class ClientClock(Func<long> deviceMs, Func<long> monotonicMs)
{
    private const long BackwardMsMax = 10_000;
    /// <summary>The monotonic clock may stop while the device sleeps, so a smaller jump forward may be real.</summary>
    private const long ForwardMsMax = 30L * 24 * 60 * 60 * 1000;
    /// <summary>The node rejects some times in 1970, because they look like seconds.</summary>
    private const long TimeMsMin = 1_000_000_000_000;

    private long _previousMs;
    private long _previousMonotonicMs;

    public long OffsetMs { get; private set; }

    /// <summary>The smaller jumps forward, which the offset does not cancel.</summary>
    public ClockJumps Jumps { get; } = new();

    /// <summary>Starts with the stored offset, and not before the newest queued event, if there is one.</summary>
    public void Start(long storedOffsetMs, long? newestEventMs)
    {
        var device = deviceMs();
        var start = newestEventMs is { } newest ? Math.Max(device + storedOffsetMs, newest) : device;
        _previousMs = Math.Max(start, TimeMsMin);
        _previousMonotonicMs = monotonicMs();
        OffsetMs = _previousMs - device;
    }

    public long Read()
    {
        var monotonic = monotonicMs();
        var expected = _previousMs + (monotonic - _previousMonotonicMs);
        var now = deviceMs() + OffsetMs;
        if (now < expected - BackwardMsMax || now > expected + ForwardMsMax)
        {
            OffsetMs += expected - now;
            now = expected;
        }
        if (now > expected + ClockJumps.JumpMsMin) Jumps.Add(expected, now - expected);
        _previousMs = now;
        _previousMonotonicMs = monotonic;
        return now;
    }
}
