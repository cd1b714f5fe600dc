package galoo

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
)

var ctx = context.Background()

const committed = `{"version":"7","results":[{"values":[1]}]}`

type call struct{ path, key, auth, body string }

// mock is a node that gives its replies in order and repeats the last one. It has no call stream.
type mock struct {
	*httptest.Server
	mu       sync.Mutex
	calls    []call
	requests []*http.Request
}

func serve(t *testing.T, replies ...http.HandlerFunc) *mock {
	m := &mock{}
	m.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		r.Body = io.NopCloser(strings.NewReader(string(body)))
		path := strings.TrimPrefix(r.RequestURI, "/v1/games/g")
		if path == callsPath {
			http.NotFound(w, r)
			return
		}
		m.mu.Lock()
		reply := replies[min(len(m.calls), len(replies)-1)]
		m.calls = append(m.calls, call{path, r.Header.Get("Idempotency-Key"), r.Header.Get("Authorization"), string(body)})
		m.requests = append(m.requests, r)
		m.mu.Unlock()
		reply(w, r)
	}))
	t.Cleanup(m.Close)
	return m
}

func (m *mock) seen() []call {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.calls)
}

func (m *mock) client(options ...Option) *Client {
	return must(Connect([]string{m.URL}, "g", options...))
}

func ok(body string) http.HandlerFunc { return status(200, body) }

func status(code int, body string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(code)
		io.WriteString(w, body)
	}
}

func fail(code int, fields string) http.HandlerFunc { return status(code, `{"error":{`+fields+`}}`) }

func disconnect(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }

func hang(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func equal[T any](t *testing.T, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Fatalf("got  %#v\nwant %#v", got, want)
	}
}

func increment(ctx context.Context, c *Client, options ...WriteOption) error {
	tx := c.Transaction()
	tx.Player("a").Increment("f", "q", 1)
	_, err := tx.Commit(ctx, options...)
	return err
}

// lines returns each request as its method, path and any body.
func (m *mock) lines() (lines []string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for i, c := range m.calls {
		lines = append(lines, strings.TrimSpace(m.requests[i].Method+" "+c.path+" "+c.body))
	}
	return lines
}

func (m *mock) header(request int, name string) string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.requests[request].Header.Get(name)
}

// statements returns the SQL of each request.
func statements(m *mock) (all []string) {
	for _, request := range m.seen() {
		var body struct{ Query string }
		all = append(all, must(&body, json.Unmarshal([]byte(request.body), &body)).Query)
	}
	return all
}

// errorOf discards a call's value.
func errorOf[T any](_ T, err error) error { return err }
