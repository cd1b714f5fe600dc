// A pool of HTTP/1.1 connections on which the calling goroutine writes its request and reads the response.
//
// An http.Transport hands each request to two further goroutines, which costs about a third of a small call's CPU
// time. It still carries every request that needs its features: see pool.accepts.
//
// A connection is either idle or belongs to one call, and it becomes idle only after a complete response. A call that
// ends in any other way closes its connection, so that a late response cannot reach the next caller.

package galoo

import (
	"bufio"
	"cmp"
	"compress/gzip"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"math"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

const (
	// The limit of a TCP handshake, and separately of a TLS handshake.
	connectTimeout = 5 * time.Second
	// For each address. Further connections are closed when their calls end.
	idleConnectionsMax = 128
	idleTimeMax        = 30 * time.Second
	// A larger body may fill the socket's buffer, and a node may refuse it before the write ends.
	pooledBodyBytesMax = 16 << 10
	// The limit of the headers, including those of interim responses. It is the default of net/http.
	headBytesMax = 10 << 20
)

var dialer = net.Dialer{Timeout: connectTimeout}

// pool holds the idle connections to one address. It is safe for concurrent use.
type pool struct {
	url      *url.URL // The game's URL.
	prefix   string   // The escaped path of url.
	tls      *tls.Config
	isDirect func() bool // Whether the address needs neither a proxy nor a conversion of its host name.

	mu     sync.Mutex
	idle   []*pooledConnection // Oldest first.
	expiry *time.Timer         // Runs while there are idle connections.
}

// newPool takes an address that Connect has validated. A nil config selects the system's roots.
func newPool(address, game string, config *tls.Config) *pool {
	u, _ := url.Parse(gameURL(address, game))
	p := &pool{url: u, prefix: u.EscapedPath()}
	if u.Scheme == "https" {
		p.tls = cmp.Or(config.Clone(), &tls.Config{})
		p.tls.ServerName = cmp.Or(p.tls.ServerName, u.Hostname())
	}
	// net/http reads the proxy variables once, so that must not happen before the first request.
	p.isDirect = sync.OnceValue(func() bool {
		proxy, err := http.ProxyFromEnvironment(&http.Request{URL: u})
		return proxy == nil && err == nil && visibleASCII(u.Host) && !strings.Contains(u.Host, "%")
	})
	return p
}

// accepts reports whether a request can do without the http.Transport.
func (p *pool) accepts(ctx context.Context, out outgoing) bool {
	// A line break would add a header or a request, so anything unusual is left to the checks of net/http.
	isPlain := visibleASCII(out.path) && visibleASCII(out.key)
	return canProbe && isPlain && !out.isStream && len(out.body) <= pooledBodyBytesMax &&
		httptrace.ContextClientTrace(ctx) == nil && p.isDirect()
}

// send is like http.Client.Do. Closing the response's body releases the connection.
func (p *pool) send(ctx context.Context, out outgoing, headers []headerField) (*http.Response, error) {
	response, err := p.exchange(ctx, p.encode(out, headers))
	if err != nil {
		op := out.method[:1] + strings.ToLower(out.method[1:])
		return nil, &url.Error{Op: op, URL: p.url.String() + out.path, Err: err}
	}
	return response, nil
}

func (p *pool) encode(out outgoing, headers []headerField) []byte {
	message := make([]byte, 0, 384+len(out.body))
	add := func(parts ...string) {
		for _, part := range parts {
			message = append(message, part...)
		}
	}
	add(out.method, " ", p.prefix, out.path, " HTTP/1.1\r\nHost: ", p.url.Host, "\r\n")
	// Some firewalls refuse a request without a User-Agent. The value is that of net/http.
	add("User-Agent: Go-http-client/1.1\r\nAccept-Encoding: gzip\r\n")
	for _, h := range headers {
		add(h.name, ": ", h.value, "\r\n")
	}
	if len(out.body) > 0 || out.method == http.MethodPost || out.method == http.MethodPut {
		add("Content-Length: ", strconv.Itoa(len(out.body)), "\r\n")
	}
	add("\r\n")
	return append(message, out.body...)
}

func (p *pool) exchange(ctx context.Context, message []byte) (*http.Response, error) {
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	connection, err := p.acquire(ctx)
	if err != nil {
		return nil, err
	}
	body := &pooledBody{ctx: ctx, pool: p, connection: connection}
	body.stopWatching = context.AfterFunc(ctx, connection.close)
	response, err := connection.roundTrip(message)
	if err != nil {
		body.Close()
		return nil, cmp.Or(context.Cause(ctx), err)
	}

	body.content = response.Body
	body.keepsAlive = !response.Close
	body.isCompressed = strings.EqualFold(response.Header.Get("Content-Encoding"), "gzip")
	response.Body = body
	return response, nil
}

// acquire returns the newest idle connection that is still open, so that the others expire after a burst.
func (p *pool) acquire(ctx context.Context) (*pooledConnection, error) {
	for {
		p.mu.Lock()
		last := len(p.idle) - 1
		if last < 0 {
			p.mu.Unlock()
			return p.connect(ctx)
		}
		connection := p.idle[last]
		p.idle = slices.Delete(p.idle, last, last+1)
		p.mu.Unlock()
		if !connection.isStale() {
			return connection, nil
		}
		connection.close()
	}
}

func (p *pool) connect(ctx context.Context) (*pooledConnection, error) {
	port := "80"
	if p.tls != nil {
		port = "443"
	}
	tcp, err := dialer.DialContext(ctx, "tcp", net.JoinHostPort(p.url.Hostname(), cmp.Or(p.url.Port(), port)))
	if err != nil {
		return nil, err
	}
	c := &pooledConnection{socket: socket{Conn: tcp}}
	c.stream = &c.socket
	if p.tls != nil {
		if c.stream, err = handshake(ctx, &c.socket, p.tls); err != nil {
			tcp.Close()
			return nil, err
		}
	}
	c.limit = io.LimitedReader{R: c.stream, N: math.MaxInt64}
	c.reader = bufio.NewReader(&c.limit)
	return c, nil
}

func handshake(ctx context.Context, tcp net.Conn, config *tls.Config) (*tls.Conn, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, connectTimeout, errors.New("the TLS handshake timed out"))
	defer cancel()
	client := tls.Client(tcp, config)
	err := client.HandshakeContext(ctx)
	var record tls.RecordHeaderError
	switch {
	case err == nil:
		return client, nil
	case errors.As(err, &record) && string(record.RecordHeader[:]) == "HTTP/":
		return nil, http.ErrSchemeMismatch
	}
	return nil, cmp.Or(context.Cause(ctx), err)
}

func (p *pool) release(connection *pooledConnection) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.idle) == idleConnectionsMax {
		connection.close()
		return
	}
	connection.idleSince = time.Now()
	p.idle = append(p.idle, connection)
	if p.expiry == nil {
		p.expiry = time.AfterFunc(idleTimeMax, func() { p.closeIdle(idleTimeMax) })
	}
}

// closeIdle closes the connections that have been idle for at least this time, and schedules the next expiry.
func (p *pool) closeIdle(idleTimeMin time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for len(p.idle) > 0 && time.Since(p.idle[0].idleSince) >= idleTimeMin {
		p.idle[0].close()
		p.idle = slices.Delete(p.idle, 0, 1)
	}
	if len(p.idle) > 0 {
		p.expiry.Reset(idleTimeMax - time.Since(p.idle[0].idleSince))
	} else if p.expiry != nil {
		p.expiry.Stop()
		p.expiry = nil
	}
}

// socket is a TCP connection whose reads can be made non-blocking.
type socket struct {
	net.Conn
	// While this is set, a read without input fails with os.ErrDeadlineExceeded, after which TLS can continue.
	isProbing bool
}

func (s *socket) Read(buffer []byte) (int, error) {
	if s.isProbing && !hasInput(s.Conn) {
		return 0, os.ErrDeadlineExceeded
	}
	return s.Conn.Read(buffer)
}

type pooledConnection struct {
	socket    socket
	stream    io.ReadWriter // The socket, or TLS on top of it.
	limit     io.LimitedReader
	reader    *bufio.Reader
	idleSince time.Time
}

// close may be called from any goroutine. It sends no TLS alert, because that write could block.
func (c *pooledConnection) close() { c.socket.Close() }

// isStale reports whether the server has closed this idle connection, or has sent bytes without a request. It reads
// through all layers, because each may have buffered such bytes.
func (c *pooledConnection) isStale() bool {
	c.socket.isProbing = true
	_, err := c.reader.Peek(1)
	c.socket.isProbing = false
	return !errors.Is(err, os.ErrDeadlineExceeded)
}

// roundTrip sends a request, and reads the headers of its final response.
func (c *pooledConnection) roundTrip(message []byte) (*http.Response, error) {
	if _, err := c.stream.Write(message); err != nil {
		return nil, err
	}
	c.limit.N = headBytesMax
	for {
		response, err := http.ReadResponse(c.reader, nil)
		if err != nil || response.StatusCode >= http.StatusOK {
			c.limit.N = math.MaxInt64
			return response, err
		}
	}
}

// pooledBody is the decompressed body of a response. It owns the connection until it is closed.
type pooledBody struct {
	ctx          context.Context
	pool         *pool
	connection   *pooledConnection
	stopWatching func() bool
	content      io.Reader
	keepsAlive   bool
	isCompressed bool // Whether content still lacks its decompressor.
	isComplete   bool
}

func (b *pooledBody) Read(buffer []byte) (int, error) {
	if b.isCompressed {
		plain, err := gzip.NewReader(b.content)
		if err != nil {
			return 0, b.explain(err)
		}
		b.content, b.isCompressed = plain, false
	}
	// A gzip reader also reports the end only after the end of its input.
	n, err := b.content.Read(buffer)
	b.isComplete = err == io.EOF
	return n, b.explain(err)
}

// explain replaces the error of a connection that a cancellation has closed.
func (b *pooledBody) explain(err error) error {
	if err == nil || err == io.EOF {
		return err
	}
	return cmp.Or(context.Cause(b.ctx), err)
}

func (b *pooledBody) Close() error {
	if b.connection == nil {
		return nil
	}
	if isOpen := b.stopWatching(); isOpen && b.isComplete && b.keepsAlive {
		b.pool.release(b.connection)
	} else {
		b.connection.close()
	}
	b.connection = nil
	return nil
}
