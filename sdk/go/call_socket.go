// The WebSocket below a call stream: its handshake, and messages that take one socket write each.

package galoo

import (
	"context"
	"errors"
	"io"
	"net/http"
	"sync"

	"github.com/coder/websocket"
)

const (
	callsPath        = "/calls"
	callsSubprotocol = "galoo.calls.1"
)

// callSocket is a WebSocket with the subprotocol of the call stream.
type callSocket struct {
	*websocket.Conn
	connection *corkedConnection
}

// dialCallSocket makes the handshake with the client's transport, and so with its proxy and TLS settings. net/http
// uses HTTP/1.1 for an upgrade.
func dialCallSocket(ctx context.Context, c *Client, address string) (callSocket, error) {
	transport := &upgradeTransport{next: c.http.Transport}
	options := &websocket.DialOptions{
		HTTPClient:   &http.Client{Transport: transport, CheckRedirect: refuseRedirect},
		Subprotocols: []string{callsSubprotocol},
	}
	if c.auth != nil {
		options.HTTPHeader = http.Header{"Authorization": {c.auth()}}
	}
	conn, _, err := websocket.Dial(ctx, gameURL(address, c.game)+callsPath, options)
	if err != nil {
		return callSocket{}, err
	}
	if conn.Subprotocol() != callsSubprotocol {
		conn.CloseNow()
		return callSocket{}, errors.New("the server did not select the subprotocol " + callsSubprotocol)
	}
	conn.SetReadLimit(-1) // Messages are read frame by frame, and each frame has a limit.
	return callSocket{conn, transport.upgraded}, nil
}

// writeMessage blocks until the operating system has accepted the message or the socket is closed. It takes no
// context, because an interrupted write would break the other calls.
func (s callSocket) writeMessage(message []byte) error {
	s.connection.cork()
	err := s.Write(context.Background(), websocket.MessageBinary, message)
	return errors.Join(err, s.connection.uncork())
}

// upgradeTransport wraps the connection of one successful handshake.
type upgradeTransport struct {
	next     http.RoundTripper
	upgraded *corkedConnection
}

func (t *upgradeTransport) RoundTrip(request *http.Request) (*http.Response, error) {
	response, err := t.next.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	if connection, ok := response.Body.(io.ReadWriteCloser); ok {
		t.upgraded = &corkedConnection{ReadWriteCloser: connection}
		response.Body = t.upgraded
	}
	return response, nil
}

// corkedConnection joins the writes between cork and uncork. The WebSocket library has a fixed buffer, and would
// otherwise make a system call for every 4 KiB of a message.
type corkedConnection struct {
	io.ReadWriteCloser

	mu       sync.Mutex // The library writes control frames from the reading goroutine.
	isCorked bool
	buffer   []byte
}

func (c *corkedConnection) Write(data []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.isCorked {
		return c.ReadWriteCloser.Write(data)
	}
	c.buffer = append(c.buffer, data...)
	return len(data), nil
}

func (c *corkedConnection) cork() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.isCorked = true
}

func (c *corkedConnection) uncork() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	_, err := c.ReadWriteCloser.Write(c.buffer)
	c.isCorked = false
	c.buffer = c.buffer[:0]
	return err
}
