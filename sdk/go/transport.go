// HTTP requests with failover and retries. Every attempt of a request sends the same body and idempotency key.

package galoo

import (
	"bytes"
	"cmp"
	"context"
	crand "crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"time"
)

const (
	requestBytesMax  = 8 << 20
	responseBytesMax = 256 << 20
	errorBytesMax    = 8 << 20 // A rejection can contain a whole cell.
	keyBytesMax      = 128
)

// WriteOption configures a write.
type WriteOption func(key *string)

// Key sets the idempotency key of a write: 1 to 128 visible ASCII characters. Repeating the write with the same key
// returns the first result, even from another process. The default is a random key.
func Key(key string) WriteOption { return func(k *string) { *k = key } }

func writeKey(options []WriteOption) (string, error) {
	var random [16]byte
	if _, err := crand.Read(random[:]); err != nil {
		return "", fmt.Errorf("galoo: generating an idempotency key: %w", err)
	}
	key := hex.EncodeToString(random[:])
	for _, option := range options {
		option(&key)
	}
	if key == "" || len(key) > keyBytesMax || !visibleASCII(key) {
		return "", invalid("an idempotency key must be 1 to %d visible ASCII characters", keyBytesMax)
	}
	return key, nil
}

// effect describes what a request may change, which decides its route and its retries. The zero value is a read.
type effect struct {
	mayWrite     bool
	isIdempotent bool   // The write is safe to repeat without a key.
	key          string // Any other write without a key is not sent again once it may have been applied.
	playerID     string // The player of a request that names exactly one. Such a request must be safe to repeat.
	finalCode    Code   // An error with this code is the write's result, even after an ambiguous attempt.
	// If not 0, this replaces both of the client's timeouts, because an interrupted attempt makes no progress.
	timeout time.Duration
}

// idempotentWrite is the effect of a write that is safe to repeat without a key.
var idempotentWrite = effect{mayWrite: true, isIdempotent: true}

// outgoing is an encoded request. Its path is below the game's URL.
type outgoing struct {
	method, path, key string
	body              []byte
	isCompressed      bool
	isStream          bool
}

// exchange is one attempt on one address.
type exchange struct {
	address string
	route   string // The Galoo-Route header of the response, which send stores.
}

// pathSegment escapes a name or a player id. It refuses those that a proxy would remove from a path.
func pathSegment(name string) (string, error) {
	if name == "" || name == "." || name == ".." {
		return "", invalid("%q cannot be part of a URL's path", name)
	}
	return url.PathEscape(name), nil
}

// post is roundTrip with the method POST.
func post[R any](ctx context.Context, c *Client, path string, e effect, request object, parse func(*R) error) error {
	return roundTrip(ctx, c, http.MethodPost, path, e, request, parse)
}

// roundTrip sends a JSON request, or no body if request is nil, and passes the successful response to parse.
func roundTrip[R any](
	ctx context.Context, c *Client, method, path string, e effect, request object, parse func(*R) error,
) error {
	out := outgoing{method: method, path: path, key: e.key}
	if request != nil {
		body, err := encodeJSON(request)
		if err != nil {
			return err
		}
		// The server's limit also applies after decompression.
		if len(body) > requestBytesMax {
			message := fmt.Sprintf("the request has %d bytes; the limit is %d", len(body), requestBytesMax)
			return &Error{Code: CodeTooLarge, Message: message}
		}
		out.body, out.isCompressed = compress(body)
	}
	return c.retry(ctx, e, func(ctx context.Context, x *exchange) error {
		stream, err := c.send(ctx, x, out)
		if err != nil {
			return err
		}
		defer stream.Close()
		data, err := io.ReadAll(io.LimitReader(stream, responseBytesMax+1))
		if err != nil {
			return networkError(err)
		}
		if len(data) > responseBytesMax {
			return malformed(fmt.Errorf("more than %d bytes", responseBytesMax))
		}
		var response R
		if err := json.Unmarshal(data, &response); err != nil {
			failure := malformed(err)
			failure.Retryable = true // A body that ends with its connection can be truncated without a read error.
			return failure
		}
		return parse(&response)
	})
}

// retry runs attempts on successive addresses until one has a final result or the deadline passes. A single-player
// request may first make one routed attempt on another address than the preferred one.
func (c *Client) retry(ctx context.Context, e effect, attempt func(context.Context, *exchange) error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(e.timeout, c.timeout))
	defer cancel()
	ambiguous, onlyTLSFailed := false, true
	hasRouting := c.router != nil && e.playerID != ""
	preferred := c.preferred.Load()
	node := preferred
	if hasRouting {
		node = c.router.choose(e.playerID, preferred, time.Now())
	}
	isRouted := node != preferred
	failures := 0 // Excludes a routed attempt.
	for attempts := 1; ; attempts++ {
		timeout := cmp.Or(e.timeout, c.attemptTimeout)
		if isRouted {
			// An address that hangs must leave time for the preferred one.
			deadline, _ := ctx.Deadline()
			timeout = min(timeout, time.Until(deadline)/2, routedAttemptMax)
		}
		attemptCtx, cancelAttempt := context.WithTimeout(ctx, timeout)
		x := exchange{address: c.addresses[node]}
		err := attempt(attemptCtx, &x)
		cancelAttempt()
		failure, ok := err.(*Error)
		if hasRouting {
			hasFailed := ok && failure.Retryable && ctx.Err() != context.Canceled
			c.router.record(node, x.route, time.Now(), hasFailed)
		}

		// A rejection or a key conflict is the key's stored result, so it also decides the earlier attempts.
		if !ok || failure.Code == cmp.Or(e.finalCode, CodeKeyConflict) {
			return err
		}
		ambiguous = ambiguous || failure.ambiguous
		onlyTLSFailed = onlyTLSFailed && tlsHint(failure) != ""
		if onlyTLSFailed && failures+1 == len(c.addresses) {
			return failure
		}
		mayApplyTwice := ambiguous && e.mayWrite && !e.isIdempotent && e.key == ""
		// Even a permanent error of a routed attempt may be specific to its address, such as a misconfigured proxy's.
		if isRouted || (failure.Retryable && !mayApplyTwice) {
			delay := failure.RetryAfter
			if isRouted {
				isRouted = false
				node = c.preferred.Load()
			} else {
				node = c.failOver(node)
				delay += backoff(failures, 20*time.Millisecond, time.Second)
				failures++
			}
			if sleep(ctx, delay) {
				continue
			}
			failure.cause = errors.Join(ctx.Err(), failure.cause)
			failure.Message = fmt.Sprintf("%s (%v after attempt %d)", failure.Message, ctx.Err(), attempts)
		}
		if ambiguous && e.mayWrite {
			return &OutcomeUnknownError{Key: e.key, Cause: failure}
		}
		return failure
	}
}

// failOver returns the address after a failed one, and prefers it unless another call has already moved on.
func (c *Client) failOver(failed int64) int64 {
	next := (failed + 1) % int64(len(c.addresses))
	c.preferred.CompareAndSwap(failed, next)
	return next
}

// headerField is a header of a request. Its value is printable ASCII.
type headerField struct{ name, value string }

// appendHeaders appends the fields that describe a request.
func (c *Client) appendHeaders(headers []headerField, out outgoing) []headerField {
	if out.body != nil {
		headers = append(headers, headerField{"Content-Type", "application/json"})
	}
	if out.isCompressed {
		headers = append(headers, headerField{"Content-Encoding", "gzip"})
	}
	if out.isStream {
		headers = append(headers, headerField{"Accept", "text/event-stream"})
		// Without this header, net/http accepts and decodes gzip. A proxy that compresses a stream would buffer it.
		headers = append(headers, headerField{"Accept-Encoding", "identity"})
	}
	if out.path == readPath || out.path == transactionsPath {
		// The client derives both parts from other data. An older server ignores the header and sends them.
		headers = append(headers, headerField{"Galoo-Omit", "state, put-values"})
	}
	if out.key != "" {
		headers = append(headers, headerField{"Idempotency-Key", out.key})
	}
	if out.path == sqlPath && c.sqlAuth != nil {
		headers = append(headers, headerField{"Authorization", c.sqlAuth()})
	} else if c.auth != nil {
		headers = append(headers, headerField{"Authorization", c.auth()})
	}
	return headers
}

func newRequest(ctx context.Context, base string, out outgoing, headers []headerField) (*http.Request, error) {
	request, err := http.NewRequestWithContext(ctx, out.method, base+out.path, bytes.NewReader(out.body))
	if err != nil {
		return nil, err
	}
	for _, h := range headers {
		request.Header.Set(h.name, h.value)
	}
	if out.key != "" {
		// Otherwise net/http replays the request itself, and a dial error no longer proves that nothing was sent.
		request.GetBody = nil
	}
	return request, nil
}

func gameURL(address, game string) string { return address + "/v1/games/" + url.PathEscape(game) }

// send makes one request, and returns the body of a successful response.
func (c *Client) send(ctx context.Context, x *exchange, out outgoing) (io.ReadCloser, error) {
	headers := c.appendHeaders(make([]headerField, 0, 6), out)
	var response *http.Response
	var err error
	if pool := c.pools[x.address]; pool != nil && pool.accepts(ctx, out) {
		response, err = pool.send(ctx, out, headers)
	} else {
		var request *http.Request
		if request, err = newRequest(ctx, gameURL(x.address, c.game), out, headers); err != nil {
			return nil, invalid("%v", err)
		}
		response, err = c.http.Do(request)
	}
	if err != nil {
		return nil, networkError(err)
	}
	x.route = response.Header.Get(routeHeader)
	if response.StatusCode == http.StatusOK {
		return response.Body, nil
	}
	defer response.Body.Close()
	return nil, responseError(response)
}

func networkError(err error) *Error {
	if hint := tlsHint(err); hint != "" {
		return &Error{Code: CodeUnavailable, Message: err.Error() + "; " + hint, Retryable: true, cause: err}
	}
	op, ok := errors.AsType[*net.OpError](err)
	unsent := ok && op.Op == "dial"
	return &Error{Code: CodeUnavailable, Message: err.Error(), Retryable: true, cause: err, ambiguous: !unsent}
}

func responseError(response *http.Response) error {
	status := response.StatusCode
	data, err := io.ReadAll(io.LimitReader(response.Body, errorBytesMax))
	if err != nil {
		return networkError(err)
	}
	var body struct{ Error wireError }
	var failure *Error
	switch {
	case json.Unmarshal(data, &body) != nil || body.Error.Code == "":
		// The response is from a proxy, which may have forwarded the request. Its body may echo request headers.
		failure = &Error{Code: CodeInternal, Status: status, ambiguous: status < 300 || status >= 500}
		failure.Message = fmt.Sprintf("HTTP status %d without a Galoo error; check the address", status)
		switch {
		case status >= 500 || status == http.StatusTooManyRequests || status == http.StatusRequestTimeout:
			failure.Code, failure.Retryable = CodeUnavailable, true
		case status == http.StatusUnauthorized:
			failure.Code = CodeUnauthenticated
		case status == http.StatusForbidden:
			failure.Code = CodePermissionDenied
		}
	case status == http.StatusConflict:
		return body.Error.toRejection()
	default:
		failure = body.Error.toError(status)
		// Reads and writes with a key are safe to repeat, and retry stops the others.
		failure.Retryable = failure.Retryable || failure.Code == CodeOutcomeUnknown
	}
	seconds, err := strconv.ParseUint(response.Header.Get("Retry-After"), 10, 16)
	if err == nil && failure.RetryAfter == 0 {
		failure.RetryAfter = time.Duration(seconds) * time.Second
	}
	return failure
}

// backoff returns a random delay below a bound that doubles with each failure.
func backoff(failures int, first, limit time.Duration) time.Duration {
	return rand.N(min(first<<min(failures, 16), limit))
}

// sleep reports whether the delay passed before the context ended.
func sleep(ctx context.Context, delay time.Duration) bool {
	timer := time.NewTimer(delay)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}
