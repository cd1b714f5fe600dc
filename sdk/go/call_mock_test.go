package galoo

import (
	"encoding/binary"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/coder/websocket"
)

// streamCall is a call that a streamMock has received.
type streamCall struct {
	conn       *websocket.Conn
	id         uint32
	head, body string
}

func (c streamCall) key() string {
	_, rest, _ := strings.Cut(c.head, "\nidempotency-key: ")
	key, _, _ := strings.Cut(rest, "\n")
	return key
}

func (c streamCall) frame(status uint16, head, body string) []byte {
	frame := binary.BigEndian.AppendUint32(nil, c.id)
	frame = binary.BigEndian.AppendUint16(frame, status)
	frame = binary.BigEndian.AppendUint16(frame, uint16(len(head)))
	frame = binary.BigEndian.AppendUint32(frame, uint32(len(body)))
	return append(frame, head+body...)
}

func (c streamCall) send(message []byte) { c.conn.Write(ctx, websocket.MessageBinary, message) }

func (c streamCall) succeed() { c.send(c.frame(200, "", successFor(c.body))) }

// successFor returns the first player of a read, and a result that also fits a transaction or an append of one item.
func successFor(body string) string {
	var request struct {
		IDs []string `json:"player_ids"`
	}
	json.Unmarshal([]byte(body), &request)
	id := append(request.IDs, "")[0]
	return `{"version":"7","results":[{"status":"ok"}],"players":[{"player_id":"` + id + `"}]}`
}

// streamMock is a node with a call stream. Its plain HTTP requests succeed, unless deniesHTTP is set.
type streamMock struct {
	*httptest.Server
	onCall           func(streamCall)
	onHandshake      http.HandlerFunc // Replaces the call stream if it is set.
	handshakes, open atomic.Int64
	messages         atomic.Int64
	deniesHTTP       atomic.Bool

	mu       sync.Mutex
	calls    []streamCall
	httpKeys []string
}

func unstartedStreamMock(t testing.TB, onCall func(streamCall)) *streamMock {
	m := &streamMock{onCall: onCall}
	m.Server = httptest.NewUnstartedServer(m)
	t.Cleanup(m.Close)
	return m
}

func serveStream(t testing.TB, onCall func(streamCall)) *streamMock {
	m := unstartedStreamMock(t, onCall)
	m.Start()
	return m
}

func acceptCalls(w http.ResponseWriter, r *http.Request) *websocket.Conn {
	conn := must(websocket.Accept(w, r, &websocket.AcceptOptions{Subprotocols: []string{"galoo.calls.1"}}))
	conn.SetReadLimit(256 << 10)
	return conn
}

func (m *streamMock) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path != "/v1/games/g/calls" {
		m.mu.Lock()
		m.httpKeys = append(m.httpKeys, r.Header.Get("Idempotency-Key"))
		m.mu.Unlock()
		if m.deniesHTTP.Load() {
			fail(403, `"code":"permission_denied"`)(w, r)
			return
		}
		body, _ := io.ReadAll(r.Body)
		io.WriteString(w, successFor(string(body)))
		return
	}
	m.handshakes.Add(1)
	if m.onHandshake != nil {
		m.onHandshake(w, r)
		return
	}
	m.open.Add(1)
	defer m.open.Add(-1)
	conn := acceptCalls(w, r)
	defer conn.CloseNow()
	for {
		_, message, err := conn.Read(ctx)
		if err != nil {
			return
		}
		m.messages.Add(1)
		for len(message) > 0 {
			headEnd := 10 + int(binary.BigEndian.Uint16(message[4:]))
			end := headEnd + int(binary.BigEndian.Uint32(message[6:]))
			id := binary.BigEndian.Uint32(message)
			call := streamCall{conn, id, string(message[10:headEnd]), string(message[headEnd:end])}
			message = message[end:]
			m.mu.Lock()
			m.calls = append(m.calls, call)
			m.mu.Unlock()
			m.onCall(call)
		}
	}
}

func (m *streamMock) streamed() []streamCall {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.calls)
}

// plain returns the key of each plain HTTP request.
func (m *streamMock) plain() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.httpKeys)
}

// await returns the call with this index, once it has arrived.
func (m *streamMock) await(t testing.TB, index int) streamCall {
	t.Helper()
	eventually(t, func() bool { return len(m.streamed()) > index })
	return m.streamed()[index]
}

func (m *streamMock) client(t testing.TB, options ...Option) *Client {
	c := must(Connect([]string{m.URL}, "g", options...))
	t.Cleanup(c.Close)
	return c
}

// streamOf waits until the client has a stream to the mock.
func (m *streamMock) streamOf(t testing.TB, c *Client) (s *callStream) {
	t.Helper()
	eventually(t, func() bool { s = c.callDialers[m.URL].stream(); return s != nil })
	return s
}

// connected returns a client whose stream is open.
func (m *streamMock) connected(t testing.TB, options ...Option) (*Client, *callStream) {
	c := m.client(t, options...)
	return c, m.streamOf(t, c)
}

func ignoreCall(streamCall) {}

func eventually(t testing.TB, condition func() bool) {
	t.Helper()
	for deadline := time.Now().Add(20 * time.Second); !condition(); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the condition did not become true")
		}
	}
}

// inBackground starts a call, and returns a channel for its error.
func inBackground(call func() error) <-chan error {
	result := make(chan error, 1)
	go func() { result <- call() }()
	return result
}
