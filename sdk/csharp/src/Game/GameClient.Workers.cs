namespace Galoo;

// The schedule of writes and deliveries. Both loops run on the thread pool, or with a single-threaded transport on the
// context that opened the client. They are separate, so that a slow request does not delay a write.
public sealed partial class GameClient
{
    private const int EarlyWriteEvents = Recorder.BufferEventsMax / 4;

    private static readonly TimeSpan WriteInterval = TimeSpan.FromSeconds(1);
    private static readonly TimeSpan BackoffFirst = TimeSpan.FromSeconds(1);
    private static readonly TimeSpan BackoffMax = TimeSpan.FromMinutes(2);

    private TimeSpan _backoffLimit = BackoffFirst;
    private bool _isBackingOff;
    private bool _isDeliveryRequested;
    private bool _hasDelivered;
    private CancellationTokenSource? _request;

    /// <summary>If writes fail, the buffer stays large, and the loop must still wait between attempts.</summary>
    private bool IsWriteDue => _recorder.Buffer.Count >= EarlyWriteEvents && !_store.IsFailing;

    private Task StartWorker(Func<Task> loop)
    {
        return _transport.IsSingleThreaded ? RunAfterOpenAsync() : Task.Run(loop);

        async Task RunAfterOpenAsync()
        {
            await Task.Yield();
            await loop().On(_transport);
        }
    }

    private void RequestDelivery()
    {
        _isDeliveryRequested = true;
        _changed.Notify();
    }

    private void ResetBackoff()
    {
        _backoffLimit = BackoffFirst;
        _isBackingOff = false;
    }

    private void CancelRequest()
    {
        CancellationTokenSource? request;
        lock (_recorder) request = _request;
        request?.Cancel();
    }

    private async Task WriteAsync()
    {
        while (true)
        {
            await _changed.WaitAsync(() => _isClosed || IsWriteDue, WriteInterval, default).On(_transport);
            lock (_recorder)
            {
                if (_isClosed) return;
                _recorder.Tick();
                if (_recorder.IsDeliveryDue) RequestDelivery();
            }
            _store.Save();
        }
    }

    private async Task DeliverAsync()
    {
        while (true)
        {
            bool isLast;
            lock (_recorder)
            {
                isLast = _isClosed;
                _isDeliveryRequested = _recorder.IsDeliveryDue = false;
            }
            var leastDelay = await DeliverOnceAsync().On(_transport);

            var delay = _options.SendInterval;
            lock (_recorder)
            {
                if (isLast || (_isClosed && leastDelay is not null))
                {
                    _hasDelivered = true;
                    _changed.Notify();
                    return;
                }
                _isBackingOff = leastDelay is not null;
                if (leastDelay is { } least)
                {
                    delay = Clock.Max(_backoffLimit * Clock.Uniform(0.5, 1), Clock.Min(least, BackoffMax));
                    _backoffLimit = Clock.Min(2 * _backoffLimit, BackoffMax);
                }
            }
            await _changed.WaitAsync(() => _isClosed || (_isDeliveryRequested && !_isBackingOff), delay, default)
                .On(_transport);
        }
    }

    /// <summary>Sends until nothing is left. After a failure, returns the least time to wait.</summary>
    private async Task<TimeSpan?> DeliverOnceAsync()
    {
        _store.Save();
        if (_uploader.FindMissingToken() is var (playerId, anonymousId))
        {
            _callbacks.RequestToken(new TokenRequest(this, playerId, anonymousId));
        }
        while (true)
        {
            // It exists before the request is chosen, so that an opt-out cannot miss that request. It has no timer, so
            // it needs no disposal, which would race with its cancellation.
            var request = new CancellationTokenSource();
            lock (_recorder) _request = request;
            if (_uploader.Next() is not { } upload) return null;
            if (await _uploader.SendAsync(upload, request.Token).On(_transport) is { } delay) return delay;
            lock (_recorder) ResetBackoff();
        }
    }
}
