// Opening and replacing the call stream of one address.
//
// No call waits for a handshake: a call that finds no stream starts one in the background, and uses plain HTTP.

package galoo

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// The limit of a handshake, including the connection and the first ping.
	handshakeTimeout = 10 * time.Second
	// The pause after a failed handshake, or after a stream that failed before its first reply. It doubles with each
	// consecutive failure.
	handshakePauseFirst = time.Second
	handshakePauseMax   = time.Minute
)

// callDialer holds the call stream of one address. It is safe for concurrent use.
type callDialer struct {
	client  *Client
	address string
	latest  atomic.Pointer[callStream] // May be nil or retired.

	mu              sync.Mutex
	cancelHandshake context.CancelFunc // Nil unless a handshake is running.
	pause           time.Duration      // The latest pause, or 0 after a working stream.
	pausedUntil     time.Time
	isClosed        bool
}

// stream returns the stream for a new call, or nil if the call must use plain HTTP.
func (d *callDialer) stream() *callStream {
	if s := d.latest.Load(); s != nil && !s.isRetired.Load() {
		return s
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if s := d.latest.Load(); s != nil {
		if !s.isRetired.Load() {
			return s
		}
		d.latest.Store(nil)
		if failedAt := s.failedBeforeReply(); failedAt.IsZero() {
			d.pause = 0
		} else {
			d.startPause(failedAt)
		}
	}
	if !d.isClosed && d.cancelHandshake == nil && !time.Now().Before(d.pausedUntil) {
		var ctx context.Context
		ctx, d.cancelHandshake = context.WithTimeout(context.Background(), handshakeTimeout)
		go d.open(ctx)
	}
	return nil
}

func (d *callDialer) open(ctx context.Context) {
	s, err := d.handshake(ctx)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.cancelHandshake()
	d.cancelHandshake = nil
	switch {
	case err != nil:
		d.startPause(time.Now())
	case d.isClosed:
		s.retire()
	default:
		d.latest.Store(s)
	}
}

func (d *callDialer) handshake(ctx context.Context) (*callStream, error) {
	socket, err := dialCallSocket(ctx, d.client, d.address)
	if err != nil {
		return nil, err
	}
	d.client.slots.isEnabled.Store(true)

	// A proxy may forward the handshake but nothing after it. The ping detects that before a call has to time out.
	s := startCallStream(socket)
	if err := socket.Ping(ctx); err != nil {
		s.fail(err)
		return nil, err
	}
	return s, nil
}

// startPause requires d.mu.
func (d *callDialer) startPause(failedAt time.Time) {
	d.pause = min(max(2*d.pause, handshakePauseFirst), handshakePauseMax)
	d.pausedUntil = failedAt.Add(d.pause)
}

// close retires the stream, and prevents further ones.
func (d *callDialer) close() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.isClosed = true
	if d.cancelHandshake != nil {
		d.cancelHandshake()
	}
	if s := d.latest.Load(); s != nil {
		s.retire()
	}
}
