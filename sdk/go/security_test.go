package galoo

import (
	"errors"
	"net/http"
	"strings"
	"testing"
)

func TestDenialIsMatchedAndNotRetried(t *testing.T) {
	for _, c := range []struct {
		reply       http.HandlerFunc
		want, other error
	}{
		{status(401, `{"error":{"code":"unauthenticated"}}`), ErrUnauthenticated, ErrPermissionDenied},
		{status(403, `{"error":{"code":"permission_denied"}}`), ErrPermissionDenied, ErrUnauthenticated},
		{status(403, "<html>"), ErrPermissionDenied, ErrUnauthenticated},
	} {
		m := serve(t, c.reply)
		_, err := m.client(WithUser("ann", "p:é")).Get(ctx, "ann")
		seen := m.seen()
		if !errors.Is(err, c.want) || errors.Is(err, c.other) || len(seen) != 1 || seen[0].auth != "Basic YW5uOnA6w6k=" {
			t.Errorf("got %v after %v, want %v", err, seen, c.want)
		}
	}
}

func TestCredentialsNeedTLSOrAnOptIn(t *testing.T) {
	// Connect sends no request.
	for _, login := range []Option{WithAPIKey("hush"), WithUser("ann", "hush"), WithSQLUser("ann", "hush")} {
		for _, address := range []string{"http://db.example", "http://127.0.0.1.example", "http://[2001:db8::1]:1"} {
			if _, err := Connect([]string{"http://localhost", address}, "g", login); CodeOf(err) != CodeInvalidArgument {
				t.Errorf("%s: got %v", address, err)
			}
			must(Connect([]string{address}, "g", login, WithPlaintextCredentials()))
		}
		must(Connect([]string{"https://db.example", "http://localhost:1", "http://[::1]:1"}, "g", login))
	}
}

func TestTLSToAPlaintextNodeFailsAtOnce(t *testing.T) {
	address := strings.Replace(serve(t, ok("{}")).URL, "http:", "https:", 1)
	_, err := must(Connect([]string{address}, "g")).Get(ctx, "ann")
	if err == nil || !strings.HasSuffix(err.Error(), "accepts only http://") {
		t.Errorf("got %v", err)
	}
}
