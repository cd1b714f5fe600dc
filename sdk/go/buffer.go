// Background batching of events. One goroutine sends one batch at a time, which preserves order. Every accepted event
// is either stored or reported as failed.

package galoo

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"time"
)

const (
	batchEventsMax = 10_000
	batchBytesMax  = 2 << 20 // Half of the server's limit. A larger event is sent alone.
)

// BufferOptions configures a [Buffer]. A field that is not positive has its default.
type BufferOptions struct {
	BatchSize int           // Events per request, up to 10,000. The default is 1,000.
	Interval  time.Duration // How long an incomplete batch waits. The default is 250 ms.
	MaxEvents int           // The capacity in events. The default is 100,000.
	MaxBytes  int           // The capacity in bytes of JSON. The default is 64 MiB.

	// OnError receives each event that failed permanently, or that was not confirmed within the client's timeout. With
	// an *OutcomeUnknownError, the event may be stored. OnError runs on the sending goroutine, so it must not call
	// Add, Flush or Close.
	OnError func(Event, error)
}

// BufferError reports the events that failed since the previous Flush.
type BufferError struct {
	Failed int
	First  error // The error of the first failed event.
}

func (e *BufferError) Error() string {
	return fmt.Sprintf("%v (%d buffered events failed)", e.First, e.Failed)
}

// Unwrap returns the error of the first failed event.
func (e *BufferError) Unwrap() error { return e.First }

// Buffer sends events in the background, in order. It is safe for concurrent use. Call Close before the program exits.
type Buffer struct {
	client  *Client
	options BufferOptions
	abort   context.CancelFunc
	wake    chan struct{}
	stopped chan struct{}

	mu       sync.Mutex
	queue    []bufferedEvent // Includes the batch in flight.
	bytes    int
	finished uint64        // The number of events that have left the queue.
	urgent   uint64        // The sender does not wait for the interval until finished reaches this number.
	progress chan struct{} // Closed and replaced when waiters must check the state again.
	closed   bool
	failure  BufferError
}

type bufferedEvent struct {
	data     json.RawMessage
	playerID string
	added    time.Time
}

// Buffer starts an event buffer.
func (c *Client) Buffer(options BufferOptions) *Buffer {
	options.BatchSize = min(cmp.Or(max(options.BatchSize, 0), 1000), batchEventsMax)
	options.Interval = cmp.Or(max(options.Interval, 0), 250*time.Millisecond)
	options.MaxEvents = cmp.Or(max(options.MaxEvents, 0), 100_000)
	options.MaxBytes = cmp.Or(max(options.MaxBytes, 0), 64<<20)
	ctx, abort := context.WithCancel(context.Background())
	b := &Buffer{
		client: c, options: options, abort: abort,
		wake: make(chan struct{}, 1), stopped: make(chan struct{}), progress: make(chan struct{}),
	}
	go b.run(ctx)
	return b
}

// Add copies an event into the buffer, with the current time if it has none. While the buffer is full, Add blocks until
// ctx ends. After an error, the event is not in the buffer.
func (b *Buffer) Add(ctx context.Context, event Event) error {
	if event.Time.IsZero() {
		event.Time = time.Now()
	}
	data, err := event.encode()
	if err != nil {
		return err
	}
	if len(data) > b.options.MaxBytes {
		message := fmt.Sprintf("the event has %d bytes; MaxBytes is %d", len(data), b.options.MaxBytes)
		return &Error{Code: CodeTooLarge, Message: message}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	for !b.closed && (len(b.queue) >= b.options.MaxEvents || b.bytes+len(data) > b.options.MaxBytes) {
		b.expedite()
		if err := b.awaitProgress(ctx); err != nil {
			return err
		}
	}
	if b.closed {
		return ErrClosed
	}
	b.queue = append(b.queue, bufferedEvent{data, event.PlayerID, time.Now()})
	b.bytes += len(data)
	if len(b.queue) == 1 || b.batchIsFull() {
		b.wakeSender()
	}
	return nil
}

// Flush waits until every event added before the call is stored or has failed. It returns a [*BufferError] for the
// failures that no earlier Flush returned. If ctx ends first, the events stay in the buffer.
func (b *Buffer) Flush(ctx context.Context) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	for target := b.expedite(); b.finished < target; {
		if err := b.awaitProgress(ctx); err != nil {
			return err
		}
	}
	if b.failure.Failed == 0 {
		return nil
	}
	failure := b.failure
	b.failure = BufferError{}
	return &failure
}

// Close flushes and stops the buffer. If ctx ends first, the remaining events are reported as failed.
func (b *Buffer) Close(ctx context.Context) error {
	b.mu.Lock()
	b.closed = true
	b.expedite()
	b.announceProgress()
	b.mu.Unlock()
	defer context.AfterFunc(ctx, b.abort)()
	<-b.stopped
	return b.Flush(ctx)
}

func (b *Buffer) run(ctx context.Context) {
	defer close(b.stopped)
	defer b.abort()
	for batch, playerID := b.nextBatch(); batch != nil; batch, playerID = b.nextBatch() {
		_, err := b.client.appendEncoded(ctx, batch, playerID, nil)
		if partial, ok := errors.AsType[*AppendError](err); ok {
			for _, failed := range partial.Failed {
				b.report(batch[failed.Index], failed.Err)
			}
		} else if err != nil {
			for _, data := range batch {
				b.report(data, err)
			}
		}
		b.mu.Lock()
		for _, data := range batch {
			b.bytes -= len(data)
		}
		clear(b.queue[:len(batch)])
		b.queue = b.queue[len(batch):]
		b.finished += uint64(len(batch))
		b.announceProgress()
		b.mu.Unlock()
	}
}

// nextBatch waits until a batch is due. It returns nil when the buffer is closed and empty. playerID is the player of
// all the batch's events, or empty.
func (b *Buffer) nextBatch() (batch []json.RawMessage, playerID string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for len(b.queue) > 0 || !b.closed {
		var due <-chan time.Time
		if len(b.queue) > 0 {
			wait := b.options.Interval - time.Since(b.queue[0].added)
			if wait <= 0 || b.finished < b.urgent || b.batchIsFull() {
				break
			}
			due = time.After(wait)
		}
		b.mu.Unlock()
		select {
		case <-b.wake:
		case <-due:
		}
		b.mu.Lock()
	}
	size := 0
	for _, event := range b.queue[:min(len(b.queue), b.options.BatchSize)] {
		if size += len(event.data); size > batchBytesMax && batch != nil {
			break
		}
		batch = append(batch, event.data)
	}
	return batch, onlyPlayer(b.queue[:len(batch)], func(e bufferedEvent) string { return e.playerID })
}

func (b *Buffer) report(data json.RawMessage, err error) {
	b.mu.Lock()
	b.failure = BufferError{Failed: b.failure.Failed + 1, First: cmp.Or(b.failure.First, err)}
	b.mu.Unlock()
	if b.options.OnError == nil {
		return
	}
	// The event is decoded again, because the caller may have reused its map since Add.
	var decoded struct {
		wireEvent
		ID string `json:"event_id"`
	}
	_ = json.Unmarshal(data, &decoded) // Event.encode produced the data.
	event := decoded.stored().Event
	event.ID = decoded.ID
	b.options.OnError(event, err)
}

// The remaining methods require b.mu.

func (b *Buffer) batchIsFull() bool {
	return len(b.queue) >= b.options.BatchSize || b.bytes >= batchBytesMax
}

// expedite makes all queued events due, and returns the value of b.finished after the last of them.
func (b *Buffer) expedite() uint64 {
	b.urgent = b.finished + uint64(len(b.queue))
	b.wakeSender()
	return b.urgent
}

func (b *Buffer) wakeSender() {
	select {
	case b.wake <- struct{}{}:
	default:
	}
}

func (b *Buffer) announceProgress() {
	close(b.progress)
	b.progress = make(chan struct{})
}

// awaitProgress releases b.mu while it waits.
func (b *Buffer) awaitProgress(ctx context.Context) error {
	progress := b.progress
	b.mu.Unlock()
	defer b.mu.Lock()
	select {
	case <-progress:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
