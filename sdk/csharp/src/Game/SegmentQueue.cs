using System.Globalization;

namespace Galoo;

/// <summary>A file with events of one id, which is sent as one batch unless a proxy refuses that.</summary>
internal sealed class Segment(string path, string playerId)
{
    public string Path { get; } = path;

    public string PlayerId { get; } = playerId;

    public long Bytes { get; set; }

    public int Events { get; set; }

    /// <summary>The number of its first events that this run has delivered, in batches smaller than it.</summary>
    public int DeliveredEvents { get; set; }

    /// <summary>They are reported when the file is deleted, so that each is reported once.</summary>
    public int CorruptLines { get; set; }

    /// <summary>It takes no more events, because it was sent, had an error or is from an earlier run.</summary>
    public bool IsSealed { get; set; }
}

/// <summary>The bounded queue of events on disk. Only <see cref="Events"/> is thread-safe.</summary>
internal sealed class SegmentQueue(string directory, long bytesMax, Callbacks callbacks)
{
    public const int SegmentBytesMax = 64 << 10;

    private const string Suffix = ".v1.queue";
    private const int NumberDigits = 10;

    private readonly List<Segment> _segments = [];
    private long _lastNumber;
    private int _events;

    /// <summary>Oldest first.</summary>
    public IReadOnlyList<Segment> Segments => _segments;

    public int Events => Volatile.Read(ref _events);

    public static bool IsStorageError(Exception error) => error is IOException or UnauthorizedAccessException;

    /// <summary>Deletes the segments in a directory.</summary>
    public static void DeleteFiles(string directory)
    {
        foreach (var (_, path) in ListFiles(directory)) File.Delete(path);
    }

    /// <summary>Moves the segments of another directory here. It precedes <see cref="Load"/>.</summary>
    public void Adopt(string other)
    {
        var number = ListFiles(directory).Select(file => file.Number).DefaultIfEmpty().Max();
        foreach (var (_, path) in ListFiles(other).OrderBy(file => file.Number)) File.Move(path, PathOf(++number));
    }

    /// <summary>Loads the segments of earlier runs, and returns the time of their newest event.</summary>
    public long? Load()
    {
        long? newestMs = null;
        foreach (var (number, path) in ListFiles(directory).OrderBy(file => file.Number))
        {
            _lastNumber = number;
            try
            {
                if (LoadSegment(path) is { } timeMs) newestMs = Math.Max(newestMs ?? timeMs, timeMs);
            }
            catch (Exception error) when (IsStorageError(error))
            {
                callbacks.Report("storage", $"cannot load a segment: {error.Message}");
            }
        }
        Evict();
        return newestMs;
    }

    /// <summary>Writes the first lines that fit in one segment, and returns their number.</summary>
    public int Append(ReadOnlySpan<(string PlayerId, byte[] Line)> lines)
    {
        if (_segments is not [.., { IsSealed: false } segment] || segment.PlayerId != lines[0].PlayerId
            || segment.Bytes + lines[0].Line.Length > SegmentBytesMax)
        {
            segment = new Segment(PathOf(++_lastNumber), lines[0].PlayerId);
        }
        using var chunk = new MemoryStream();
        var count = 0;
        foreach (var (playerId, line) in lines)
        {
            if (playerId != segment.PlayerId || segment.Bytes + chunk.Length + line.Length > SegmentBytesMax) break;
            chunk.Write(line);
            count++;
        }

        Write(segment, chunk.ToArray());
        if (segment.Events == 0) _segments.Add(segment);
        segment.Bytes += chunk.Length;
        segment.Events += count;
        Interlocked.Add(ref _events, count);
        Evict();
        return count;
    }

    /// <summary>Seals a segment and returns its undelivered events. Without any, it leaves the queue.</summary>
    public List<ArraySegment<byte>>? Read(Segment segment)
    {
        segment.IsSealed = true;
        List<ArraySegment<byte>> intact;
        try
        {
            (intact, segment.CorruptLines) = Lines.Decode(ReadFile(segment.Path));
        }
        catch (Exception error) when (IsStorageError(error))
        {
            // The file stays, so that the next run tries again.
            callbacks.Report("storage", $"cannot read a segment: {error.Message}");
            Remove(segment);
            return null;
        }
        Interlocked.Add(ref _events, intact.Count - segment.Events);
        segment.Events = intact.Count;
        if (intact.Count <= segment.DeliveredEvents)
        {
            Delete(segment);
            return null;
        }
        return intact.GetRange(segment.DeliveredEvents, intact.Count - segment.DeliveredEvents);
    }

    /// <summary>Deletes a segment, unless an eviction or an opt-out already has.</summary>
    public void Delete(Segment segment)
    {
        if (Remove(segment)) DeleteFile(segment.Path, segment.CorruptLines);
    }

    /// <summary>Deletes all segments, including those that could not be loaded.</summary>
    public void Clear()
    {
        _segments.Clear();
        Volatile.Write(ref _events, 0);
        DeleteFiles(directory);
    }

    /// <summary>No segment is larger than the limit, so the rest of a larger file is garbage and is not read.</summary>
    private static byte[] ReadFile(string path)
    {
        using var reader = new BinaryReader(File.OpenRead(path));
        return reader.ReadBytes((int)Math.Min(reader.BaseStream.Length, SegmentBytesMax + 1));
    }

    private static void Write(Segment segment, byte[] bytes)
    {
        try
        {
            using var file = new FileStream(segment.Path, FileMode.Append, FileAccess.Write, FileShare.Read, 1);
            file.Write(bytes, 0, bytes.Length);
            file.Flush(flushToDisk: true);
        }
        catch (Exception error) when (IsStorageError(error))
        {
            // The events stay in the buffer, so their partial copy must not count as corrupt or fill the directory.
            segment.IsSealed = true;
            if (!File.Exists(segment.Path)) throw;
            using (var file = File.OpenWrite(segment.Path)) file.SetLength(segment.Bytes);
            if (segment.Bytes == 0) File.Delete(segment.Path);
            throw;
        }
    }

    private string PathOf(long number) =>
        Path.Combine(directory, number.ToString($"D{NumberDigits}", CultureInfo.InvariantCulture) + Suffix);

    private static IEnumerable<(long Number, string Path)> ListFiles(string directory)
    {
        foreach (var path in Directory.GetFiles(directory, "*" + Suffix))
        {
            var digits = Path.GetFileName(path)[..^Suffix.Length];
            if (long.TryParse(digits, NumberStyles.None, CultureInfo.InvariantCulture, out var number))
            {
                yield return (number, path);
            }
        }
    }

    /// <summary>Returns the time of the segment's last event, or deletes a file without events.</summary>
    private long? LoadSegment(string path)
    {
        var file = ReadFile(path);
        var (intact, corrupt) = Lines.Decode(file);
        try
        {
            var last = JsonParser.Parse(intact[^1]);
            var timeMs = last["event_time_ms"].AsLong();
            _segments.Add(new Segment(path, last["player_id"].AsString())
            {
                Bytes = file.Length,
                Events = intact.Count,
                CorruptLines = corrupt,
                IsSealed = true,
            });
            Interlocked.Add(ref _events, intact.Count);
            return timeMs;
        }
        catch (Exception error) when (Wire.IsMalformed(error))
        {
            DeleteFile(path, corrupt + intact.Count);
            return null;
        }
    }

    private void Evict()
    {
        for (var bytes = _segments.Sum(segment => segment.Bytes); bytes > bytesMax;)
        {
            var oldest = _segments[0];
            bytes -= oldest.Bytes;
            Delete(oldest);
            callbacks.Report(
                "queue_full", $"the queue exceeds {bytesMax} bytes, so old events were dropped", oldest.Events);
        }
    }

    private bool Remove(Segment segment)
    {
        if (!_segments.Remove(segment)) return false;
        Interlocked.Add(ref _events, -segment.Events);
        return true;
    }

    private void DeleteFile(string path, int corruptLines)
    {
        if (corruptLines > 0) callbacks.Report("corrupt", $"skipped corrupt lines of {path}", corruptLines);
        try
        {
            File.Delete(path);
        }
        catch (Exception error) when (IsStorageError(error))
        {
            // The next run sends the events again, and their ids deduplicate them.
            callbacks.Report("storage", $"cannot delete a segment: {error.Message}");
        }
    }
}
