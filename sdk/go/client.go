// Package galoo is the Go SDK for Galoo. It writes events, reads, changes and watches player state, queries indexes,
// leaderboards and SQL, and runs jobs, over the HTTP API of any node in a cluster.
//
// # Values
//
// Reads return nil, bool, int64, float64, string, []byte, []any and map[string]any. A JSON cell that holds a scalar is
// a [encoding/json.RawMessage], and a number that int64 or float64 cannot hold is a [encoding/json.Number].
//
// Writes also accept other numeric, slice, map and pointer types. Structs are encoded by [encoding/json], which writes
// the float 1.0 as 1. A [encoding/json.RawMessage] is stored as a JSON cell.
//
// # Retries
//
// A call retries transient failures on the next address until its context or the client's timeout ends. Every write
// that is retried has an idempotency key or is idempotent, so it is applied at most once. If the result of a write
// cannot be determined, the error is an [*OutcomeUnknownError].
//
// # Routing
//
// A read or append of a single player goes first to the leader of the player's shard, if the leader is among the
// client's addresses. A transaction goes to the leader of its first player.
//
// # Connections
//
// Small reads and writes share one WebSocket per address, the call stream. Other requests use plain HTTP, and so do all
// requests while there is no stream, for example because a proxy refuses it.
package galoo

import (
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
	"time"
)

const (
	// The limit of a TCP handshake, and separately of a TLS handshake.
	connectTimeout = 5 * time.Second
	// For each address. Further connections are closed when their requests end.
	idleConnectionsMax = 128
	// An HTTP connection or a call stream is closed after this time without a request.
	idleTimeMax = 30 * time.Second
)

// Client accesses one game. It is safe for concurrent use and pools its connections.
type Client struct {
	game           string
	addresses      []string
	preferred      atomic.Int64 // The index of the address to use unless a request is routed.
	router         *router      // Nil with one address.
	http           *http.Client
	callDialers    map[string]*callDialer // By address. Nil with the caller's own transport.
	slots          slotPool
	timeout        time.Duration
	attemptTimeout time.Duration
	updateAttempts int
	// Authorization headers are closures, so that no fmt verb or reflection-based logger can print them.
	auth, sqlAuth func() string
	security      security
}

// Option configures a [Client].
type Option func(*Client)

// WithTimeout limits a request, including all of its retries. The default is 60 seconds.
func WithTimeout(d time.Duration) Option { return func(c *Client) { c.timeout = d } }

// WithAttemptTimeout limits one attempt on one node. The default is 25 seconds.
func WithAttemptTimeout(d time.Duration) Option { return func(c *Client) { c.attemptTimeout = d } }

// WithUpdateAttempts limits how often [Client.Update] reads and decides. The default is 100.
func WithUpdateAttempts(n int) Option { return func(c *Client) { c.updateAttempts = n } }

// WithTransport replaces the HTTP transport, for example to add tracing. The transport gets every request, so the
// client opens no call streams, and small calls cost more. It must not retry requests, and receives compressed
// responses only if it asks for them, as an [http.Transport] does. The default one honours the proxy environment
// variables, except for loopback addresses.
func WithTransport(t http.RoundTripper) Option { return func(c *Client) { c.http.Transport = t } }

// Connect returns a client for a game. Each address is a node's base URL, such as "http://127.0.0.1:7480". Connections
// are opened on first use.
func Connect(addresses []string, game string, options ...Option) (*Client, error) {
	c := &Client{
		game:           game,
		http:           &http.Client{CheckRedirect: refuseRedirect},
		timeout:        60 * time.Second,
		attemptTimeout: 25 * time.Second,
		updateAttempts: 100,
	}
	for _, option := range options {
		option(c)
	}
	switch {
	case len(addresses) == 0 || game == "":
		return nil, invalid("a game name and at least one address are required")
	case c.timeout <= 0 || c.attemptTimeout <= 0 || c.updateAttempts <= 0:
		return nil, invalid("timeouts and the number of update attempts must be positive")
	case c.http.Transport != nil && c.security.hasTLSOptions():
		return nil, invalid("TLS options apply only to the default transport")
	}
	if err := c.checkCredentials(); err != nil {
		return nil, err
	}
	for i, address := range addresses {
		u, err := url.Parse(address)
		if err != nil || (u.Scheme != "http" && u.Scheme != "https") || u.Host == "" || u.User != nil ||
			strings.ContainsAny(address, "?#") {
			// The address is not quoted, because it may contain a password.
			return nil, invalid("address %d must be an http:// or https:// URL without credentials or a query", i)
		}
		if err := c.checkEncrypted(u); err != nil {
			return nil, err
		}
		c.addresses = append(c.addresses, strings.TrimRight(address, "/"))
	}
	if len(c.addresses) > 1 {
		c.router = newRouter(len(c.addresses))
	}
	if c.http.Transport == nil {
		config, err := c.security.tlsConfig()
		if err != nil {
			return nil, err
		}
		c.callDialers = map[string]*callDialer{}
		for _, address := range c.addresses {
			c.callDialers[address] = &callDialer{client: c, address: address}
		}
		c.http.Transport = &http.Transport{
			Proxy:               http.ProxyFromEnvironment,
			DialContext:         (&net.Dialer{Timeout: connectTimeout}).DialContext,
			TLSClientConfig:     config,
			TLSHandshakeTimeout: connectTimeout,
			MaxIdleConnsPerHost: idleConnectionsMax,
			IdleConnTimeout:     idleTimeMax,
		}
	}
	return c, nil
}

// Close releases the default transport's idle connections, and each call stream once its calls have ended. Later calls
// use plain HTTP. Close buffers, subscriptions and watches first.
func (c *Client) Close() {
	for _, dialer := range c.callDialers {
		dialer.close()
	}
	if c.callDialers != nil {
		c.http.CloseIdleConnections()
	}
}

// String returns the game and the addresses.
func (c *Client) String() string { return fmt.Sprintf("galoo.Client(%s, %v)", c.game, c.addresses) }

// refuseRedirect keeps a POST from becoming a GET, whose response would be mistaken for the result of the write.
func refuseRedirect(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }

func visibleASCII(s string) bool {
	return !strings.ContainsFunc(s, func(r rune) bool { return r < '!' || r > '~' })
}
