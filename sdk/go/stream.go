// Resumable streams of server-sent events, which carry subscriptions and watches. The cursor advances only when a
// complete message is delivered, so a connection can break at any byte without loss or repeats.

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
	"maps"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	idleTimeoutDefault = 45 * time.Second
	// A connection that delivers any message at this age has ended the preceding series of failures.
	healthyAge = 5 * time.Second
	// The server accepts a request target of just under 64 KiB.
	queryBytesMax = 65_000
)

// streamRequest describes a stream.
type streamRequest struct {
	path        string
	filters     url.Values
	from        string // The start if there is no cursor.
	cursor      string
	firstKind   string // The kind of each connection's first message.
	idleTimeout time.Duration
}

// filterValues returns the query parameters of two filters. A nil filter selects everything.
func filterValues(playerIDs []string, otherName string, others []string) (url.Values, error) {
	// The server cannot tell an empty list from an absent one, and would deliver everything.
	if (playerIDs != nil && len(playerIDs) == 0) || (others != nil && len(others) == 0) {
		return nil, invalid("a filter is an empty list; pass nil to select everything")
	}
	return url.Values{"player_id": slices.Clone(playerIDs), otherName: slices.Clone(others)}, nil
}

// stream is a position in a stream, across connections. It is safe for concurrent use.
type stream struct {
	client  *Client
	request streamRequest
	ctx     context.Context
	cancel  context.CancelCauseFunc
	cursor  atomic.Pointer[string]

	mu         sync.Mutex // Held by next.
	connection *connection
	failures   int           // The length of the current series of failed connections.
	failingFor time.Duration // The time that next has spent in that series. The caller's own time does not count.
	isCaughtUp bool
	err        error
}

// openStream returns once the starting position is fixed. The stream lasts until close or the end of ctx.
func (c *Client) openStream(ctx context.Context, request streamRequest) (*stream, error) {
	request.idleTimeout = cmp.Or(max(request.idleTimeout, 0), idleTimeoutDefault)
	s := &stream{client: c, request: request}
	s.ctx, s.cancel = context.WithCancelCause(ctx)
	s.cursor.Store(&request.cursor)
	if err := s.connect(); err != nil {
		s.close()
		return nil, err
	}
	return s, nil
}

func (s *stream) close() { s.cancel(ErrClosed) }

// untilClosed iterates over the results of next. ErrClosed ends the loop normally. Any other error is the last element.
func untilClosed[B any](next func() (B, error)) iter.Seq2[B, error] {
	return func(yield func(B, error) bool) {
		for {
			batch, err := next()
			if errors.Is(err, ErrClosed) || !yield(batch, err) || err != nil {
				return
			}
		}
	}
}

// next waits for a message with events, or for any message of a watch. Errors are final.
func (s *stream) next() (message, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err != nil {
		return message{}, s.err
	}
	m, err := s.receive()
	if err != nil {
		s.err = cmp.Or(context.Cause(s.ctx), err)
		s.close()
		return message{}, s.err
	}
	// The server's flag refers to one connection, and the caller's to the whole watch.
	s.isCaughtUp = s.isCaughtUp || m.isCaughtUp
	m.isCaughtUp = s.isCaughtUp
	return m, nil
}

func (s *stream) receive() (message, error) {
	failingSince := time.Now().Add(-s.failingFor)
	defer func() { s.failingFor = time.Since(failingSince) }()
	for s.ctx.Err() == nil {
		m, err := s.connection.next()
		if err == nil {
			// A connection that fails at once still delivers a position. On a healthy one, positions can take the place
			// of all keep-alives.
			if m.kind == "" || m.hasData() || time.Since(s.connection.openedAt) >= healthyAge {
				s.failures = 0
			}
			if m.id != "" {
				s.cursor.Store(&m.id)
			}
			if m.hasData() || m.kind == "changes" {
				return m, nil
			}
			continue
		}

		s.connection.close()
		if s.failures == 0 {
			failingSince = time.Now()
		}
		failure, ok := err.(*Error)
		if !ok || !failure.Retryable || time.Since(failingSince) > s.client.timeout {
			return message{}, err
		}
		if !sleep(s.ctx, failure.RetryAfter+backoff(s.failures, 20*time.Millisecond, time.Second)) {
			break
		}
		s.failures++
		s.client.failOver(int64(slices.Index(s.client.addresses, s.connection.address)))
		if err := s.connect(); err != nil {
			return message{}, err
		}
	}
	return message{}, s.ctx.Err()
}

// connect opens a connection at the cursor and reads its first message, which is the position.
func (s *stream) connect() error {
	parameters := url.Values{"from": {s.request.from}}
	if cursor := *s.cursor.Load(); cursor != "" {
		parameters = url.Values{"cursor": {cursor}}
	}
	maps.Copy(parameters, s.request.filters)
	query := parameters.Encode()
	if len(query) > queryBytesMax {
		return invalid("the filters and the cursor take %d bytes of a URL; the limit is %d", len(query), queryBytesMax)
	}
	out := outgoing{method: http.MethodGet, path: s.request.path + "?" + query, isStream: true}

	return s.client.retry(s.ctx, effect{}, func(x *exchange) error {
		// The connection outlives the attempt, whose deadline applies only until the position arrives.
		ctx, cancel := context.WithCancel(s.ctx)
		defer time.AfterFunc(time.Until(x.deadline), cancel).Stop()
		body, err := s.client.send(ctx, x, out)
		if err != nil {
			cancel()
			return err
		}
		opened := &connection{address: x.address, body: body, cancel: cancel, idleTimeout: s.request.idleTimeout}
		opened.lines = bufio.NewScanner(opened)
		opened.lines.Buffer(nil, responseBytesMax)
		var first message
		for err == nil && first.kind == "" {
			first, err = opened.next()
		}
		if err == nil && (first.kind != s.request.firstKind || first.id == "") {
			err = malformed(errors.New("the stream does not start with a position"))
		}
		if err != nil {
			opened.close()
			return err
		}

		opened.openedAt = time.Now()
		opened.unread = &first
		s.connection = opened
		if !first.hasData() {
			s.cursor.Store(&first.id)
		}
		return nil
	})
}

// connection is one HTTP response of a stream.
type connection struct {
	address     string
	body        io.ReadCloser
	cancel      context.CancelFunc
	idleTimeout time.Duration
	lines       *bufio.Scanner
	openedAt    time.Time
	unread      *message // The first message, until next has returned it.
}

// message is a server-sent event. A keep-alive is the zero value.
type message struct {
	kind, id   string
	events     []StoredEvent
	changes    []Change
	isCaughtUp bool
}

// Read applies the idle timeout only while it waits, so a slow consumer does not cause a reconnect.
func (c *connection) Read(p []byte) (int, error) {
	defer time.AfterFunc(c.idleTimeout, c.cancel).Stop()
	return c.body.Read(p)
}

func (c *connection) close() {
	c.cancel()
	c.body.Close()
}

func (c *connection) next() (message, error) {
	if first := c.unread; first != nil {
		c.unread = nil
		return *first, nil
	}
	var m message
	var data []byte
	for c.lines.Scan() {
		if len(c.lines.Bytes()) == 0 {
			return m.withData(data)
		}
		field, value, _ := bytes.Cut(c.lines.Bytes(), []byte(":"))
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
	err := cmp.Or(c.lines.Err(), io.ErrUnexpectedEOF)
	if errors.Is(err, bufio.ErrTooLong) {
		return m, malformed(err)
	}
	// The cause is not wrapped, because an idle timeout must not look like a cancellation by the caller.
	return m, networkError(fmt.Errorf("the event stream was interrupted: %v", err))
}

func (m message) hasData() bool { return len(m.events) > 0 || len(m.changes) > 0 }

func (m message) withData(data []byte) (message, error) {
	if m.kind != "events" && m.kind != "changes" && m.kind != "failed" {
		return m, nil
	}
	var body struct {
		Events   []wireEvent
		Changes  []wireChange
		CaughtUp bool `json:"caught_up"`
		Error    wireError
	}
	switch err := json.Unmarshal(data, &body); {
	case err != nil:
		return m, malformed(err)
	case m.kind == "failed":
		return m, body.Error.toError(0)
	case m.id == "":
		return m, malformed(fmt.Errorf("a batch of %s has no cursor", m.kind))
	}
	for _, event := range body.Events {
		m.events = append(m.events, event.stored())
	}
	for _, encoded := range body.Changes {
		change, err := encoded.decode()
		if err != nil {
			return m, malformed(err)
		}
		m.changes = append(m.changes, change)
	}
	m.isCaughtUp = body.CaughtUp
	return m, nil
}
