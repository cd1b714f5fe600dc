//go:build unix

package galoo

import (
	"bufio"
	"compress/gzip"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// poolServer is a node that counts its connections, with a client.
type poolServer struct {
	*httptest.Server
	client      *Client
	pool        *pool
	connections atomic.Int64
}

// withAndWithoutTLS runs a test against two servers with the same handler.
func withAndWithoutTLS(t *testing.T, handler http.HandlerFunc, test func(*testing.T, *poolServer)) {
	for _, scheme := range []string{"http", "https"} {
		t.Run(scheme, func(t *testing.T) {
			s := &poolServer{Server: httptest.NewUnstartedServer(handler)}
			s.Config.ConnState = func(_ net.Conn, state http.ConnState) {
				if state == http.StateNew {
					s.connections.Add(1)
				}
			}
			options := []Option{WithTimeout(10 * time.Second)}
			if scheme == "https" {
				s.StartTLS()
				roots := x509.NewCertPool()
				roots.AddCert(s.Certificate())
				options = append(options, WithTLSConfig(&tls.Config{RootCAs: roots}))
			} else {
				s.Start()
			}
			defer s.Close()
			s.client = must(Connect([]string{s.URL}, "g", options...))
			defer s.client.Close()
			s.pool = s.client.pools[s.URL]
			test(t, s)
		})
	}
}

func playerResponse(id string) string { return `{"players":[{"player_id":"` + id + `","cells":[]}]}` }

func requestedPlayer(r *http.Request) string {
	var request struct {
		IDs []string `json:"player_ids"`
	}
	return must(&request, json.Unmarshal(must(io.ReadAll(r.Body)), &request)).IDs[0]
}

func echoPlayer(w http.ResponseWriter, r *http.Request) {
	io.WriteString(w, playerResponse(requestedPlayer(r)))
}

func (s *poolServer) expectPlayer(t *testing.T, id string) {
	t.Helper()
	equal(t, must(s.client.Get(ctx, id)).ID, id)
}

func TestConnectionIsReusedAfterInterimChunkedAndCompressedResponses(t *testing.T) {
	withAndWithoutTLS(t, func(w http.ResponseWriter, r *http.Request) {
		id := requestedPlayer(r)
		var body io.Writer = w
		switch id {
		case "interim":
			w.WriteHeader(http.StatusEarlyHints)
		case "compressed":
			w.Header().Set("Content-Encoding", "gzip")
			compressor := gzip.NewWriter(w)
			defer compressor.Close()
			body = compressor
		}
		if id != "plain" {
			w.(http.Flusher).Flush()
		}
		io.WriteString(body, playerResponse(id))
	}, func(t *testing.T, s *poolServer) {
		for _, id := range []string{"plain", "interim", "chunked", "compressed", "plain"} {
			s.expectPlayer(t, id)
		}
		equal(t, s.connections.Load(), 1)
		equal(t, len(s.pool.idle), 1)
	})
}

func TestCancelledCallsNeverPassTheirResponsesOn(t *testing.T) {
	withAndWithoutTLS(t, echoPlayer, func(t *testing.T, s *poolServer) {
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
					id := fmt.Sprint(caller, "-", call)
					player, err := s.client.Get(limited, id)
					cancel()
					if err == nil && player.ID != id || err != nil && !errors.Is(err, context.DeadlineExceeded) {
						t.Errorf("the call for %s returned %q and %v", id, player.ID, err)
					}
				}
			})
		}
		callers.Wait()
	})
}

func TestCancellationInterruptsABodyThatStalls(t *testing.T) {
	withAndWithoutTLS(t, func(w http.ResponseWriter, r *http.Request) {
		requestedPlayer(r)
		w.(http.Flusher).Flush()
		hang(w, r)
	}, func(t *testing.T, s *poolServer) {
		limited, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
		defer cancel()
		equal(t, errors.Is(errorOf(s.client.Get(limited, "a")), context.DeadlineExceeded), true)
		equal(t, len(s.pool.idle), 0)
	})
}

func TestClosedIdleConnectionDoesNotMakeAWriteAmbiguous(t *testing.T) {
	withAndWithoutTLS(t, echoPlayer, func(t *testing.T, s *poolServer) {
		s.expectPlayer(t, "a")
		s.CloseClientConnections()
		for !hasInput(s.pool.idle[0].socket.Conn) {
			time.Sleep(time.Millisecond)
		}
		// This write has no key, so it would not be retried.
		request := object{"player_ids": []string{"b"}}
		equal(t, post(ctx, s.client, sqlPath, effect{mayWrite: true}, request, func(*any) error { return nil }), nil)
		equal(t, s.connections.Load(), 2)
	})
}

func TestUnsolicitedResponseIsNotDelivered(t *testing.T) {
	withAndWithoutTLS(t, func(w http.ResponseWriter, r *http.Request) {
		id := requestedPlayer(r)
		connection, _, _ := w.(http.Hijacker).Hijack()
		defer connection.Close()
		both := bufio.NewWriter(connection)
		for _, body := range []string{playerResponse(id), playerResponse("unsolicited")} {
			fmt.Fprintf(both, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", len(body), body)
		}
		both.Flush()
		io.Copy(io.Discard, connection)
	}, func(t *testing.T, s *poolServer) {
		for call := range 3 {
			s.expectPlayer(t, strconv.Itoa(call))
		}
	})
}

func TestIdleConnectionsExpireOldestFirst(t *testing.T) {
	withAndWithoutTLS(t, echoPlayer, func(t *testing.T, s *poolServer) {
		old, recent := must(s.pool.connect(ctx)), must(s.pool.connect(ctx))
		s.pool.release(old)
		s.pool.release(recent)
		old.idleSince = old.idleSince.Add(-idleTimeMax)
		s.pool.closeIdle(idleTimeMax)
		equal(t, len(s.pool.idle) == 1 && s.pool.idle[0] == recent && s.pool.expiry != nil, true)
		s.client.Close()
		equal(t, len(s.pool.idle) == 0 && s.pool.expiry == nil, true)
	})
}

func TestTracedCallReachesNetHTTP(t *testing.T) {
	withAndWithoutTLS(t, echoPlayer, func(t *testing.T, s *poolServer) {
		var isTraced atomic.Bool
		trace := &httptrace.ClientTrace{GotFirstResponseByte: func() { isTraced.Store(true) }}
		equal(t, must(s.client.Get(httptrace.WithClientTrace(ctx, trace), "a")).ID, "a")
		equal(t, isTraced.Load(), true)
	})
}

func TestUntrustedCertificateFailsAtOnce(t *testing.T) {
	server := httptest.NewTLSServer(http.HandlerFunc(echoPlayer))
	defer server.Close()
	var untrusted *tls.CertificateVerificationError
	equal(t, errors.As(increment(ctx, must(Connect([]string{server.URL}, "g"))), &untrusted), true)
}
