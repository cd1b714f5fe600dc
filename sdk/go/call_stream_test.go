package galoo

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"net/http/httputil"
	"net/url"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/coder/websocket"
)

func read(ctx context.Context, c *Client, id string) error {
	player, err := c.Get(ctx, id)
	if err == nil && player.ID != id {
		return fmt.Errorf("the read of %q returned %q", id, player.ID)
	}
	return err
}

// holdWrites makes calls queue as they do during a slow write, until the returned function is called.
func holdWrites(t *testing.T, s *callStream) (awaitQueued func(int), resume func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.isWriting = true
	awaitQueued = func(count int) {
		eventually(t, func() bool {
			s.mu.Lock()
			defer s.mu.Unlock()
			return len(s.queue) == count
		})
	}
	return awaitQueued, func() { s.wakeWriter <- struct{}{} }
}

func TestCallFrameLayout(t *testing.T) {
	frame, _ := encodeCall(nil, outgoing{method: "POST", path: "/read", body: []byte("{}")}, []headerField{{"a", "b"}})
	setCallID(frame, 258)
	equal(t, string(frame), "\x00\x00\x01\x02\x00\x0f\x00\x00\x00\x02POST /read\na: b{}")
}

func TestOnlyPointCallsUseTheStream(t *testing.T) {
	m := serveStream(t, streamCall.succeed)
	c, _ := m.connected(t, WithAPIKey("secret"))
	equal(t, increment(ctx, c, Key("k")), nil)
	equal(t, m.streamed()[0].head,
		"POST /transactions\ngaloo-omit: state, put-values\nidempotency-key: k\nauthorization: Bearer secret")
	equal(t, read(ctx, c, "a"), nil)
	must(c.Append(ctx, []Event{{PlayerID: "a"}}))
	must(c.Leaderboard("b").Top(ctx, 10))
	must(c.Index("i").Query(ctx, IndexQuery{}))
	equal(t, []int{len(m.streamed()), len(m.plain())}, []int{5, 0})

	must(c.SQL(ctx, "SELECT 1"))
	for range c.Scan(ctx, ScanOptions{}) {
	}
	must(c.Leaderboard("b").Top(ctx, pointItemsMax+1))
	must(c.Leaderboard(strings.Repeat("b", callHeadBytesMax)).Top(ctx, 1))
	must(c.Get(ctx, strings.Repeat("a", callBodyBytesMax)))
	must(c.Get(httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{}), "a"))
	equal(t, []int{len(m.streamed()), len(m.plain())}, []int{5, 6})
}

func TestErrorRepliesAndTheirHeadsAreUnderstood(t *testing.T) {
	m := serveStream(t, func(c streamCall) {
		head := "retry-after: 3\ngaloo-route: " + header(1, 2, allTokens)
		c.send(c.frame(429, head, `{"error":{"code":"resource_exhausted"}}`))
	})
	c := must(Connect([]string{m.URL, m.URL}, "g"))
	defer c.Close()
	m.streamOf(t, c)
	failure := increment(ctx, c).(*Error)
	equal(t, failure.Code, CodeResourceExhausted)
	equal(t, failure.RetryAfter, 3*time.Second)
	equal(t, c.router.ranges, []route{{1, 2, 0, math.MaxUint64}})
}

func TestQueuedCallsShareMessagesAndRepliesComeInAnyOrder(t *testing.T) {
	// The second case needs two messages.
	for idBytes, messages := range map[int]int64{1: 1, 15 << 10: 2} {
		m := serveStream(t, ignoreCall)
		c, s := m.connected(t)
		s.lastID = math.MaxUint32 - 3
		awaitQueued, resume := holdWrites(t, s)
		var results []<-chan error
		for i := range 20 {
			id := fmt.Sprint(i, strings.Repeat("x", idBytes))
			results = append(results, inBackground(func() error { return read(ctx, c, id) }))
		}
		awaitQueued(20)
		resume()
		last := m.await(t, 19)
		var replies []byte
		for _, call := range m.streamed() {
			replies = append(call.frame(200, "", successFor(call.body)), replies...)
		}
		last.send(replies)
		for _, result := range results {
			equal(t, <-result, nil)
		}
		equal(t, m.messages.Load(), messages)
		equal(t, len(m.plain()), 0)
	}
}

func TestCallsBeyondTheLimitUsePlainHTTP(t *testing.T) {
	m := serveStream(t, ignoreCall)
	c, _ := m.connected(t)
	var callers sync.WaitGroup
	for range pendingCallsMax {
		callers.Go(func() { read(ctx, c, "a") })
	}
	m.await(t, pendingCallsMax-1)
	equal(t, read(ctx, c, "b"), nil)
	for _, call := range m.streamed() {
		call.succeed()
	}
	callers.Wait()
	equal(t, len(m.plain()), 1)
}

func TestCancelledCallsDoNotHarmOthers(t *testing.T) {
	m := serveStream(t, streamCall.succeed)
	c, _ := m.connected(t)
	var callers sync.WaitGroup
	for caller := range 8 {
		callers.Go(func() {
			for call := range 100 {
				// Every other call is cancelled at some point of its exchange.
				limit := time.Minute
				if call%2 == 0 {
					limit = time.Duration(call) * 20 * time.Microsecond
				}
				limited, cancel := context.WithTimeout(ctx, limit)
				err := read(limited, c, fmt.Sprint(caller, "-", call))
				cancel()
				if err != nil && (call%2 == 1 || !errors.Is(err, context.DeadlineExceeded)) {
					t.Error(err)
				}
			}
		})
	}
	callers.Wait()
	equal(t, m.handshakes.Load(), 1)
}

func TestABrokenStreamIsAmbiguousAndItsCallsAreRepeatedWithTheirKeys(t *testing.T) {
	for name, onCall := range map[string]func(streamCall){
		"disconnect":   func(c streamCall) { c.conn.CloseNow() },
		"close frame":  func(c streamCall) { c.conn.Close(websocket.StatusGoingAway, "") },
		"text":         func(c streamCall) { c.conn.Write(ctx, websocket.MessageText, []byte("hello")) },
		"short prefix": func(c streamCall) { c.send(c.frame(200, "", "{}")[:5]) },
		"no body":      func(c streamCall) { c.send(c.frame(200, "", "{}")[:12]) },
		"huge reply":   func(c streamCall) { c.send(append(c.frame(200, "", "")[:8], 255, 255, 255, 255)) },
	} {
		t.Run(name, func(t *testing.T) {
			m, other := serveStream(t, onCall), serve(t, unavailable)
			c := must(Connect([]string{m.URL, other.URL}, "g"))
			defer c.Close()
			m.streamOf(t, c)
			equal(t, increment(ctx, c), nil)
			equal(t, m.plain(), []string{m.streamed()[0].key()})
			equal(t, len(other.seen()), 0)
			equal(t, len(c.slots.idle), 0)

			m.deniesHTTP.Store(true)
			c, _ = m.connected(t)
			equal(t, CodeOf(increment(ctx, c)), CodeOutcomeUnknown)
		})
	}
}

func TestAnUnwrittenCallIsNotAmbiguous(t *testing.T) {
	m := serveStream(t, ignoreCall)
	m.deniesHTTP.Store(true)
	c, s := m.connected(t)
	awaitQueued, _ := holdWrites(t, s)
	cancellable, cancel := context.WithCancel(ctx)
	cancelled := inBackground(func() error { return increment(cancellable, c) })
	broken := inBackground(func() error { return increment(ctx, c) })
	awaitQueued(2)
	cancel()
	equal(t, CodeOf(<-cancelled), CodeUnavailable)
	s.fail(io.EOF)
	equal(t, CodeOf(<-broken), CodePermissionDenied)
	equal(t, []int{len(m.streamed()), len(c.slots.idle)}, []int{0, 2})
}

func TestASilentStreamIsReplacedAfterAPause(t *testing.T) {
	m := serveStream(t, ignoreCall)
	c, silent := m.connected(t, WithAttemptTimeout(500*time.Millisecond))
	equal(t, errors.Join(increment(ctx, c), increment(ctx, c)), nil)
	equal(t, []int{len(m.streamed()), len(m.plain())}, []int{1, 2})
	equal(t, m.streamOf(t, c) != silent, true)
	equal(t, time.Since(silent.failedBeforeReply()) >= handshakePauseFirst, true)
	eventually(t, func() bool { return m.open.Load() == 1 })
}

func TestACancelledCallRetiresASilentStreamWithoutFailingOtherCalls(t *testing.T) {
	m := serveStream(t, ignoreCall)
	c, s := m.connected(t)
	patient := inBackground(func() error { return read(ctx, c, "a") })
	m.await(t, 0)
	cancellable, cancel := context.WithCancel(ctx)
	impatient := inBackground(func() error { return read(cancellable, c, "b") })
	m.await(t, 1)
	cancel()
	equal(t, errors.Is(<-impatient, context.Canceled), true)
	eventually(t, s.isRetired.Load)
	m.await(t, 0).succeed()
	equal(t, <-patient, nil)
	equal(t, len(m.plain()), 0)
	eventually(t, func() bool { return m.open.Load() == 0 })
}

func TestASlowCallDoesNotRetireAStreamThatReplies(t *testing.T) {
	m := serveStream(t, ignoreCall)
	c, s := m.connected(t)
	slow := inBackground(func() error { return read(ctx, c, "slow") })
	m.await(t, 0)
	fast := inBackground(func() error { return read(ctx, c, "fast") })
	m.await(t, 1).succeed()
	equal(t, <-fast, nil)
	s.expire(time.Now().Add(c.attemptTimeout))
	equal(t, <-slow, nil)
	equal(t, s.isRetired.Load(), false)

	// The late reply is ignored.
	m.await(t, 0).succeed()
	next := inBackground(func() error { return read(ctx, c, "next") })
	m.await(t, 2).succeed()
	equal(t, <-next, nil)
}

func TestIdleStreamsAreClosedByEitherSideWithoutAPause(t *testing.T) {
	m := serveStream(t, streamCall.succeed)
	c, s := m.connected(t)
	s.expire(time.Now().Add(idleTimeMax))
	eventually(t, func() bool { return m.open.Load() == 0 })

	s = m.streamOf(t, c)
	equal(t, increment(ctx, c), nil)
	m.await(t, 0).conn.Close(websocket.StatusNormalClosure, "idle")
	eventually(t, s.isRetired.Load)
	equal(t, increment(ctx, c), nil)
	equal(t, len(c.slots.idle), 1)
	m.streamOf(t, c)
	equal(t, c.callDialers[m.URL].pausedUntil.IsZero(), true)
}

func TestARefusedHandshakeIsRepeatedOnlyAfterAPause(t *testing.T) {
	withoutSubprotocol := func(w http.ResponseWriter, r *http.Request) {
		must(websocket.Accept(w, r, nil)).CloseRead(ctx)
	}
	for _, refusal := range []http.HandlerFunc{http.NotFound, ok("<html>"), disconnect, withoutSubprotocol} {
		m := unstartedStreamMock(t, nil)
		m.onHandshake = refusal
		m.Start()
		c := m.client(t)
		d := c.callDialers[m.URL]
		for _, pause := range []time.Duration{handshakePauseFirst, 2 * handshakePauseFirst} {
			d.pausedUntil = time.Time{}
			equal(t, increment(ctx, c), nil)
			eventually(t, func() bool {
				d.mu.Lock()
				defer d.mu.Unlock()
				return d.pause == pause
			})
			d.pausedUntil = d.pausedUntil.Add(time.Hour)
			equal(t, increment(ctx, c), nil)
			equal(t, d.cancelHandshake == nil, true)
		}
		equal(t, strings.Contains(strings.Join(m.plain(), ""), slotPrefix), false)
	}
}

func TestAStreamThatForwardsNothingGetsNoCalls(t *testing.T) {
	m := unstartedStreamMock(t, nil)
	accepted := make(chan *websocket.Conn, 1)
	m.onHandshake = func(w http.ResponseWriter, r *http.Request) { accepted <- acceptCalls(w, r) }
	m.Start()
	c := m.client(t)
	equal(t, increment(ctx, c), nil)
	defer (<-accepted).CloseNow()
	eventually(t, c.slots.isEnabled.Load)
	equal(t, increment(ctx, c), nil)
	equal(t, c.callDialers[m.URL].latest.Load(), nil)
}

func TestCloseLetsCallsFinishAndOpensNoFurtherStream(t *testing.T) {
	m := serveStream(t, ignoreCall)
	c, _ := m.connected(t)
	result := inBackground(func() error { return read(ctx, c, "a") })
	call := m.await(t, 0)
	c.Close()
	call.succeed()
	equal(t, <-result, nil)
	eventually(t, func() bool { return m.open.Load() == 0 })
	equal(t, read(ctx, c, "b"), nil)
	equal(t, c.callDialers[m.URL].cancelHandshake == nil && m.handshakes.Load() == 1, true)
}

func TestTheStreamUsesTheTLSConfigurationWithoutChangingIt(t *testing.T) {
	m := unstartedStreamMock(t, streamCall.succeed)
	m.EnableHTTP2 = true
	m.TLS = &tls.Config{NextProtos: []string{"h2", "http/1.1"}}
	m.StartTLS()
	config := &tls.Config{RootCAs: x509.NewCertPool(), NextProtos: []string{"h2", "http/1.1"}}
	config.RootCAs.AddCert(m.Certificate())
	c, _ := m.connected(t, WithTLSConfig(config))
	equal(t, increment(ctx, c), nil)
	must(c.SQL(ctx, "SELECT 1"))
	equal(t, []int{len(m.streamed()), len(m.plain())}, []int{1, 1})
	equal(t, []any{config.NextProtos, config.ServerName}, []any{[]string{"h2", "http/1.1"}, ""})

	var untrusted *tls.CertificateVerificationError
	equal(t, errors.As(increment(ctx, m.client(t)), &untrusted), true)
}

func TestTheHandshakeGoesThroughTheProxyWithCredentials(t *testing.T) {
	m := serveStream(t, streamCall.succeed)
	var forwarded atomic.Value
	proxy := httptest.NewServer(&httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
		forwarded.Store(r.In.Header.Get("Authorization") + r.In.Header.Get("Origin"))
	}, Transport: &http.Transport{}})
	defer proxy.Close()
	c := m.client(t, WithAPIKey("secret"))
	// The proxy variables do not apply to loopback addresses.
	c.http.Transport.(*http.Transport).Proxy = http.ProxyURL(must(url.Parse(proxy.URL)))
	m.streamOf(t, c)
	equal(t, increment(ctx, c), nil)
	equal(t, []any{forwarded.Load(), len(m.streamed())}, []any{"Bearer secret", 1})
}

func TestACustomTransportGetsEveryRequest(t *testing.T) {
	m := serveStream(t, streamCall.succeed)
	c := m.client(t, WithTransport(&http.Transport{}))
	equal(t, increment(ctx, c), nil)
	equal(t, len(c.callDialers), 0)
}

func TestNumberedKeys(t *testing.T) {
	m := serveStream(t, ignoreCall)
	c := m.client(t)
	equal(t, increment(ctx, c), nil)
	equal(t, len(m.plain()[0]), 32)
	m.streamOf(t, c)
	start := func(ctx context.Context, options ...WriteOption) (streamCall, <-chan error) {
		index := len(m.streamed())
		result := inBackground(func() error { return increment(ctx, c, options...) })
		return m.await(t, index), result
	}

	// A success and a rejection both free the slot.
	call, result := start(ctx)
	equal(t, regexp.MustCompile(`^galoo-slot:[0-9a-f]{32}:1$`).MatchString(call.key()), true)
	slot := strings.TrimSuffix(call.key(), "1")
	call.succeed()
	equal(t, <-result, nil)
	call, result = start(ctx)
	equal(t, call.key(), slot+"2")
	call.send(call.frame(409, "", `{"error":{"code":"cell_conflict"}}`))
	equal(t, CodeOf(<-result), CodeCellConflict)

	// A concurrent write needs another slot, and a cancellation retires the first one.
	cancellable, cancel := context.WithCancel(ctx)
	_, cancelled := start(cancellable)
	call, result = start(ctx)
	otherSlot := strings.TrimSuffix(call.key(), "1")
	equal(t, otherSlot != slot, true)
	call.succeed()
	equal(t, <-result, nil)
	cancel()
	unknown := (<-cancelled).(*OutcomeUnknownError)
	equal(t, unknown.Key, slot+"3")
	call, result = start(ctx, Key(unknown.Key))
	equal(t, call.key(), slot+"3")
	call.succeed()
	equal(t, <-result, nil)

	// An unknown outcome retires the slot, even if the retry succeeds.
	call, result = start(ctx)
	call.send(call.frame(504, "", `{"error":{"code":"outcome_unknown"}}`))
	retry := m.await(t, 6)
	equal(t, []string{call.key(), retry.key()}, []string{otherSlot + "2", otherSlot + "2"})
	retry.succeed()
	equal(t, <-result, nil)
	equal(t, len(c.slots.idle), 0)

	result = inBackground(func() error { return errorOf(c.Append(ctx, []Event{{PlayerID: "a"}})) })
	call = m.await(t, 7)
	call.succeed()
	equal(t, []any{<-result, len(call.key())}, []any{nil, 32})
}
