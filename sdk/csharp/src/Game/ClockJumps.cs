namespace Galoo;

/// <summary>The forward jumps of the client clock in this run. It is not thread-safe.</summary>
/// <remarks>
/// A jump is either sleep or a change of the device's clock. Only a change alters the clock's error, which the node's
/// responses reveal. Events from before a change are then moved by it, so that the node's correction restores them.
/// </remarks>
internal sealed class ClockJumps
{
    /// <summary>The node ignores a smaller error of the clock.</summary>
    public const long JumpMsMin = 60_000;

    /// <summary>A measured error includes the latency of its request.</summary>
    private const long ToleranceMs = 30_000;
    private const int JumpsMax = 16;

    // `AtMs` is a time within the jump, which separates the events before and after it.
    private readonly List<(long AtMs, long SizeMs)> _unexplained = [];
    private readonly List<(long AtMs, long SizeMs)> _changes = [];
    private long? _errorMs;

    /// <summary>No event may be sent before <see cref="Measure"/> has explained a jump.</summary>
    public bool NeedsNodeTime => _unexplained.Count > 0;

    public bool HasChanges => _changes.Count > 0;

    public void Add(long fromMs, long sizeMs) => Push(_unexplained, (fromMs + ToleranceMs, sizeMs));

    /// <summary>Notes the node's time at a request. Without that time, all jumps count as sleep.</summary>
    public void Measure(long sentAtMs, long? nodeMs)
    {
        if (_unexplained.Exists(jump => jump.AtMs > sentAtMs)) return;
        var errorMs = sentAtMs - nodeMs;
        // Without an earlier measurement, only an error as large as the jumps shows that the clock was right before.
        var totalMs = _unexplained.Sum(jump => jump.SizeMs);
        var changeMs = errorMs - _errorMs ?? (errorMs - totalMs is > -ToleranceMs and < ToleranceMs ? totalMs : 0);
        for (var index = _unexplained.Count - 1; index >= 0 && changeMs > ToleranceMs; index--)
        {
            var (atMs, sizeMs) = _unexplained[index];
            Push(_changes, (atMs, changeMs > sizeMs - ToleranceMs ? sizeMs : changeMs));
            changeMs -= sizeMs;
        }
        _unexplained.Clear();
        _errorMs = errorMs;
    }

    /// <summary>Returns the time that an event would have if the clock had always had its present error.</summary>
    public long Correct(long timeMs) => timeMs + _changes.Sum(change => timeMs < change.AtMs ? change.SizeMs : 0);

    private static void Push(List<(long AtMs, long SizeMs)> jumps, (long AtMs, long SizeMs) jump)
    {
        if (jumps.Count == JumpsMax) jumps.RemoveAt(0);
        jumps.Add(jump);
    }
}
