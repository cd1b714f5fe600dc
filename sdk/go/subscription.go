// Resumable subscriptions over server-sent events. The cursor advances only with a complete message, so a connection
// can break at any byte without loss or repeats.

package galoo

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/url"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// SubscribeOptions configures a [Subscription]. The zero value starts at the present.
type SubscribeOptions struct {
	FromStart   bool          // Start with the oldest retained event.
	Cursor      string        // Resume at a saved cursor. Overrides FromStart.
	IdleTimeout time.Duration // Reconnect after this much silence. The default is 45 s, or three keep-alives.
}

// Batch is a group of events from a subscription.
type Batch struct {
	Events []StoredEvent
	Cursor string // The position after the batch. Save it after processing the events.
}

// Subscription delivers each event of a game once, and reconnects to any node. It is safe for concurrent use.
type Subscription struct {
	client  *Client
	options SubscribeOptions
	ctx     context.Context
	cancel  context.CancelCauseFunc
	cursor  atomic.Pointer[string]

	mu     sync.Mutex // Held by Next.
	stream *stream
	err    error
}

// Subscribe opens a subscription, which lasts until Close or the end of ctx. Its starting position is fixed when
// Subscribe returns.
func (c *Client) Subscribe(ctx context.Context, options SubscribeOptions) (*Subscription, error) {
	options.IdleTimeout = cmp.Or(max(options.IdleTimeout, 0), 45*time.Second)
	s := &Subscription{client: c, options: options}
	s.ctx, s.cancel = context.WithCancelCause(ctx)
	s.cursor.Store(&options.Cursor)
	if err := s.connect(); err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

// Cursor returns the position after the last batch that was returned.
func (s *Subscription) Cursor() string { return *s.cursor.Load() }

// Close ends the subscription and interrupts a blocked Next.
func (s *Subscription) Close() { s.cancel(ErrClosed) }

// Batches iterates until the subscription ends. Close ends the loop normally. Any other error is the last element.
func (s *Subscription) Batches() iter.Seq2[Batch, error] {
	return func(yield func(Batch, error) bool) {
		for {
			batch, err := s.Next()
			if errors.Is(err, ErrClosed) || !yield(batch, err) || err != nil {
				return
			}
		}
	}
}

// Next waits for a batch with at least one event. It fails if no node serves the stream within the client's timeout.
// Errors are final: subscribe again with [Subscription.Cursor] to continue.
func (s *Subscription) Next() (Batch, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err != nil {
		return Batch{}, s.err
	}
	batch, err := s.receive()
	if err != nil {
		s.err = cmp.Or(context.Cause(s.ctx), err)
		s.Close()
	}
	return batch, s.err
}

func (s *Subscription) receive() (Batch, error) {
	var failingSince time.Time
	for failures := 0; s.ctx.Err() == nil; {
		m, err := s.stream.next()
		if err == nil {
			failures = 0
			if m.id != "" {
				s.cursor.Store(&m.id)
			}
			if len(m.events) > 0 {
				return Batch{Events: m.events, Cursor: m.id}, nil
			}
			continue
		}
		s.stream.close()
		if failures == 0 {
			failingSince = time.Now()
		}
		failure, ok := err.(*Error)
		if !ok || !failure.Retryable || time.Since(failingSince) > s.client.timeout {
			return Batch{}, err
		}
		if !sleep(s.ctx, failure.RetryAfter+backoff(failures, 20*time.Millisecond, time.Second)) {
			break
		}
		failures++
		s.client.failOver(int64(slices.Index(s.client.addresses, s.stream.address)))
		if err := s.connect(); err != nil {
			return Batch{}, err
		}
	}
	return Batch{}, s.ctx.Err()
}

// connect opens a stream at the cursor and reads its first message, which is the position.
func (s *Subscription) connect() error {
	path := "/events/stream?from=now"
	if cursor := s.Cursor(); cursor != "" {
		path = "/events/stream?cursor=" + url.QueryEscape(cursor)
	} else if s.options.FromStart {
		path = "/events/stream?from=start"
	}
	return s.client.retry(s.ctx, effect{}, func(attemptCtx context.Context, x *exchange) error {
		// The stream outlives the attempt, whose deadline applies only until the position arrives.
		ctx, cancel := context.WithCancel(s.ctx)
		defer context.AfterFunc(attemptCtx, cancel)()
		body, err := s.client.send(ctx, x, path, "", nil)
		if err != nil {
			cancel()
			return err
		}
		opened := &stream{address: x.address, body: body, cancel: cancel, idleTimeout: s.options.IdleTimeout}
		opened.lines = bufio.NewScanner(opened)
		opened.lines.Buffer(nil, responseBytesMax)
		var first message
		for err == nil && first.kind == "" {
			first, err = opened.next()
		}
		if err == nil && (first.kind != "position" || first.id == "") {
			err = malformed(errors.New("the stream does not start with a position"))
		}
		if err != nil {
			opened.close()
			return err
		}
		s.stream = opened
		s.cursor.Store(&first.id)
		return nil
	})
}

// stream is one connection of a subscription.
type stream struct {
	address     string
	body        io.ReadCloser
	cancel      context.CancelFunc
	idleTimeout time.Duration
	lines       *bufio.Scanner
}

// message is a server-sent event. A keep-alive is the zero value.
type message struct {
	kind, id string
	events   []StoredEvent
}

// Read applies the idle timeout only while it waits, so a slow consumer does not cause a reconnect.
func (s *stream) Read(p []byte) (int, error) {
	defer time.AfterFunc(s.idleTimeout, s.cancel).Stop()
	return s.body.Read(p)
}

func (s *stream) close() {
	s.cancel()
	s.body.Close()
}

func (s *stream) next() (message, error) {
	var m message
	var data []byte
	for s.lines.Scan() {
		if len(s.lines.Bytes()) == 0 {
			return m.withData(data)
		}
		field, value, _ := bytes.Cut(s.lines.Bytes(), []byte(":"))
		value = bytes.TrimPrefix(value, []byte(" "))
		switch string(field) {
		case "event":
			m.kind = string(value)
		case "id":
			m.id = string(value)
		case "data":
			if data = append(append(data, value...), '\n'); len(data) > responseBytesMax {
				return m, malformed(bufio.ErrTooLong)
			}
		}
	}
	err := cmp.Or(s.lines.Err(), io.ErrUnexpectedEOF)
	if errors.Is(err, bufio.ErrTooLong) {
		return m, malformed(err)
	}
	// The cause is not wrapped, because an idle timeout must not look like a cancellation by the caller.
	return m, networkError(fmt.Errorf("the event stream was interrupted: %v", err))
}

func (m message) withData(data []byte) (message, error) {
	if m.kind != "events" && m.kind != "failed" {
		return m, nil
	}
	var body struct {
		Events []wireEvent
		Error  wireError
	}
	switch err := json.Unmarshal(data, &body); {
	case err != nil:
		return m, malformed(err)
	case m.kind == "failed":
		return m, body.Error.toError(0)
	case m.id == "":
		return m, malformed(errors.New("a batch of events has no cursor"))
	}
	for _, event := range body.Events {
		m.events = append(m.events, event.stored())
	}
	return m, nil
}
