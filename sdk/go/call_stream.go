// A call stream: concurrent calls that share one WebSocket, and as few socket writes as possible.
//
// A lone caller writes its own call. Concurrent callers queue theirs for the writer goroutine, which puts all queued
// calls into one message. The reader goroutine delivers the replies. One timer enforces all deadlines, so a call needs
// neither a timer nor a context of its own.
//
// A retired stream takes no further calls, and closes once no caller waits. A slow or cancelled call can therefore
// cause a replacement, but never the failure of another call.

package galoo

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/coder/websocket"
)

const (
	// The node reads no more calls than this, so further ones use plain HTTP instead of waiting behind slow ones.
	pendingCallsMax = 256
	// The node's limit. Calls that do not fit go into the next message.
	messageBytesMax = 256 << 10
	// A cancelled call times out this long after its start, so that callers with short deadlines also detect a dead
	// stream.
	cancelledCallTimeout = time.Second
	replyBufferBytes     = 64 << 10
)

// errNotSent means that the stream did not write the call and never will, so the caller can use plain HTTP.
var errNotSent = errors.New("the call stream did not take the call")

// errStreamBroken means that the stream closed before the reply to a call that it may have written.
var errStreamBroken = errors.New("the call stream broke")

// pendingCall is a call without a reply. The stream's mutex guards it until done receives a value.
type pendingCall struct {
	id                  uint32
	frame               []byte
	startedAt, deadline time.Time
	repliesAtStart      uint64
	isWritten           bool // Set before the write starts.
	isCancelled         bool // The caller has returned.

	done  chan struct{}
	reply reply
	err   error
}

var pendingCalls = sync.Pool{New: func() any { return &pendingCall{done: make(chan struct{}, 1)} }}

// callStream is safe for concurrent use.
type callStream struct {
	socket     callSocket
	wakeWriter chan struct{} // Passes the right to write to the writer goroutine. Closed with the stream.
	message    []byte        // Belongs to the goroutine that has the right to write.
	isRetired  atomic.Bool   // Changes only under mu.

	mu         sync.Mutex
	pending    map[uint32]*pendingCall
	queue      []*pendingCall // The pending calls that are not written yet, oldest first.
	waiting    int            // The number of pending calls that are not cancelled.
	lastID     uint32
	replies    uint64 // The number of pending calls that got a reply.
	isWriting  bool   // A caller or the writer goroutine has the right to write.
	isClosed   bool
	lastCallAt time.Time
	failedAt   time.Time // When the stream broke or was found silent, or zero.
	timer      *time.Timer
	timerAt    time.Time // No deadline is earlier.
}

func startCallStream(socket callSocket) *callStream {
	now := time.Now()
	s := &callStream{
		socket:     socket,
		wakeWriter: make(chan struct{}, 1),
		pending:    map[uint32]*pendingCall{},
		lastCallAt: now,
		timerAt:    now.Add(idleTimeMax),
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.timer = time.AfterFunc(idleTimeMax, func() { s.expire(time.Now()) })
	go s.runWriter()
	go func() { s.fail(s.runReader()) }()
	return s
}

// call sends a request and waits for its reply. The error is errNotSent, errStreamBroken or a context's error. After
// an error, isWritten tells whether the node may have received the call.
func (s *callStream) call(
	ctx context.Context, x *exchange, out outgoing, headers []headerField,
) (r reply, isWritten bool, err error) {
	call := pendingCalls.Get().(*pendingCall)
	frame, ok := encodeCall(call.frame, out, headers)
	*call = pendingCall{frame: frame, startedAt: x.startedAt, deadline: x.deadline, done: call.done}
	if !ok || !s.submit(call) {
		pendingCalls.Put(call)
		return reply{}, false, errNotSent
	}

	if cancelled := ctx.Done(); cancelled == nil {
		<-call.done
	} else {
		select {
		case <-call.done:
		case <-cancelled:
			if s.cancel(call) {
				// The call may still be pending, so it cannot be reused.
				return reply{}, call.isWritten, ctx.Err()
			}
			<-call.done
		}
	}
	r, isWritten, err = call.reply, call.isWritten, call.err
	call.reply = reply{}
	pendingCalls.Put(call)
	return r, isWritten, err
}

// submit makes a call pending, unless the stream is retired or full.
func (s *callStream) submit(call *pendingCall) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isRetired.Load() || len(s.pending) == pendingCallsMax {
		return false
	}
	// After a wrap-around, an id may still be in use.
	for s.lastID++; s.pending[s.lastID] != nil; {
		s.lastID++
	}
	call.id = s.lastID
	setCallID(call.frame, call.id)
	call.repliesAtStart = s.replies
	s.pending[call.id] = call
	s.queue = append(s.queue, call)
	s.waiting++
	s.lastCallAt = call.startedAt
	s.expireBy(call.deadline)
	if s.isWriting {
		return true
	}

	// Without other pending calls the socket's buffer is empty, so this write does not block the caller.
	s.isWriting = true
	if len(s.pending) == 1 {
		s.writeQueued()
	}
	if len(s.queue) > 0 {
		s.wakeWriter <- struct{}{}
	} else {
		s.isWriting = false
	}
	return true
}

// cancel stops waiting for a call. It fails if the call has its result already.
func (s *callStream) cancel(call *pendingCall) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.pending[call.id] != call {
		return false
	}
	call.isCancelled = true
	s.waiting--
	if !call.isWritten {
		s.remove(call)
	} else if deadline := call.startedAt.Add(cancelledCallTimeout); deadline.Before(call.deadline) {
		call.deadline = deadline
		s.expireBy(deadline)
	}
	s.closeIfDrained()
	return true
}

func (s *callStream) runWriter() {
	for range s.wakeWriter {
		for isWriting := true; isWriting; {
			// The scheduler runs a woken goroutine next. Yielding lets the other runnable callers join the message.
			runtime.Gosched()
			s.mu.Lock()
			s.writeQueued()
			isWriting = len(s.queue) > 0
			s.isWriting = isWriting
			s.mu.Unlock()
		}
	}
}

// runReader delivers replies until the stream breaks or closes.
func (s *callStream) runReader() error {
	frames := bufio.NewReaderSize(nil, replyBufferBytes)
	for {
		kind, message, err := s.socket.Reader(context.Background())
		if err != nil {
			return err
		}
		if kind != websocket.MessageBinary {
			return errors.New("the server sent a text message")
		}
		for frames.Reset(message); ; {
			id, r, err := readReply(frames)
			if err == io.EOF {
				break
			} else if err != nil {
				return err
			}
			s.deliver(id, r)
		}
	}
}

// deliver ignores the reply to a call that has timed out.
func (s *callStream) deliver(id uint32, r reply) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if call := s.pending[id]; call != nil && call.isWritten {
		s.replies++
		s.finish(call, r, nil)
		s.closeIfDrained()
	}
}

// expire ends the calls whose deadline has passed, retires a silent or idle stream, and sets the timer again.
func (s *callStream) expire(now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isClosed {
		return
	}
	next := now.Add(idleTimeMax)
	for _, call := range s.pending {
		if call.deadline.After(now) {
			next = earlier(next, call.deadline)
			continue
		}
		if call.repliesAtStart == s.replies {
			s.markFailed(now)
		}
		s.finish(call, reply{}, context.DeadlineExceeded)
	}
	if idleAt := s.lastCallAt.Add(idleTimeMax); idleAt.After(now) {
		next = earlier(next, idleAt)
	} else if len(s.pending) == 0 {
		s.isRetired.Store(true)
	}
	s.timerAt = next
	s.timer.Reset(next.Sub(now))
	s.closeIfDrained()
}

// retire closes the stream after its pending calls.
func (s *callStream) retire() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.isRetired.Store(true)
	s.closeIfDrained()
}

// fail closes the stream at once, and ends its pending calls.
func (s *callStream) fail(cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isClosed {
		return
	}
	s.markFailed(time.Now())
	broken := fmt.Errorf("%w: %v", errStreamBroken, cause)
	for _, call := range s.pending {
		if call.isWritten {
			s.finish(call, reply{}, broken)
		} else {
			s.finish(call, reply{}, errNotSent)
		}
	}
	s.closeIfDrained()
}

// failedBeforeReply returns the time at which a stream without any reply failed, and otherwise zero.
func (s *callStream) failedBeforeReply() time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.replies > 0 {
		return time.Time{}
	}
	return s.failedAt
}

// The remaining methods require s.mu.

// writeQueued writes one message, and releases s.mu meanwhile. It requires the right to write.
func (s *callStream) writeQueued() {
	s.message = s.message[:0]
	count := 0
	for _, call := range s.queue {
		if len(s.message)+len(call.frame) > messageBytesMax {
			break
		}
		s.message = append(s.message, call.frame...)
		call.isWritten = true
		count++
	}
	if count == 0 {
		return
	}
	s.queue = slices.Delete(s.queue, 0, count)

	s.mu.Unlock()
	defer s.mu.Lock()
	if err := s.socket.writeMessage(s.message); err != nil {
		s.fail(err)
	}
}

// finish gives a pending call its result. The caller may then reuse the call at once.
func (s *callStream) finish(call *pendingCall, r reply, err error) {
	s.remove(call)
	if !call.isCancelled {
		s.waiting--
		call.reply = r
		call.err = err
		call.done <- struct{}{}
	}
}

func (s *callStream) remove(call *pendingCall) {
	delete(s.pending, call.id)
	if !call.isWritten {
		position := slices.Index(s.queue, call)
		s.queue = slices.Delete(s.queue, position, position+1)
	}
}

// expireBy makes the timer fire no later than a deadline. Deadlines usually rise, so it rarely changes the timer.
func (s *callStream) expireBy(deadline time.Time) {
	if deadline.Before(s.timerAt) {
		s.timerAt = deadline
		s.timer.Reset(time.Until(deadline))
	}
}

func (s *callStream) markFailed(now time.Time) {
	s.failedAt = now
	s.isRetired.Store(true)
}

func (s *callStream) closeIfDrained() {
	if s.isClosed || !s.isRetired.Load() || s.waiting > 0 {
		return
	}
	s.isClosed = true
	s.timer.Stop()
	close(s.wakeWriter)
	go s.socket.CloseNow() // Closing a TLS connection writes an alert, which can block.
}

func earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}
