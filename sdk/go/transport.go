// Requests with failover and retries, over a call stream or plain HTTP. Every attempt of a request sends the same body
// and idempotency key.

package galoo

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strconv"
	"time"
)

const (
	requestBytesMax  = 8 << 20
	responseBytesMax = 256 << 20
	errorBytesMax    = 8 << 20 // A rejection can contain a whole cell.
	// A request for more players or entries than this is not a point call.
	pointItemsMax = 100
)

// responseOptions are those of [json.Unmarshal], without its separate pass to validate the input.
var responseOptions = jsonv2.JoinOptions(json.DefaultOptionsV1(), json.ReportErrorsWithLegacySemantics(false))

// effect describes what a request may change, which decides its route and its retries. The zero value is a read.
type effect struct {
	mayWrite     bool
	isIdempotent bool   // The write is safe to repeat without a key.
	key          string // Any other write without a key is not sent again once it may have been applied.
	slot         *slot  // The slot of a numbered key, or nil.
	playerID     string // The player whose leader gets the request. Such a request must be safe to repeat.
	isPoint      bool   // The request may use a call stream: it is safe to repeat, and its response is small.
	withGuard    bool   // The read asks for the guards of its players.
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
	fitsCallStream    bool
	withGuard         bool
}

// exchange is one attempt on one address.
type exchange struct {
	address             string
	startedAt, deadline time.Time
	route               string // The Galoo-Route header of the response.
	// A call stream left this or an earlier attempt unanswered. The request may have been applied, and its further
	// attempts use plain HTTP.
	isLostOnStream bool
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
	out := outgoing{method: method, path: path, key: e.key, withGuard: e.withGuard}
	if request != nil {
		body, err := encodeRequest(request)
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
	// A line break would add a header to a call, so an unusual path is left to the checks of net/http.
	out.fitsCallStream = e.isPoint && !out.isCompressed && len(out.body) <= callBodyBytesMax && visibleASCII(path)
	return c.retry(ctx, e, func(x *exchange) error {
		data, err := c.fetch(ctx, x, out)
		if err != nil {
			return err
		}
		var response R
		if err := jsonv2.Unmarshal(data, &response, responseOptions); err != nil {
			failure := malformed(err)
			failure.Retryable = true // A body that ends with its connection can be truncated without a read error.
			return failure
		}
		return parse(&response)
	})
}

// fetch makes one attempt, and returns the body of a successful response.
func (c *Client) fetch(ctx context.Context, x *exchange, out outgoing) ([]byte, error) {
	if stream := c.callStreamFor(ctx, x, out); stream != nil {
		r, isWritten, err := stream.call(ctx, x, out, c.appendCallHeaders(make([]headerField, 0, 3), out))
		if err == nil {
			x.route = r.route
			if r.status != http.StatusOK {
				return nil, statusError(r.status, r.retryAfter, r.body)
			}
			return r.body, nil
		}
		x.isLostOnStream = isWritten
		if err != errNotSent && !errors.Is(err, errStreamBroken) {
			message := "no reply from " + x.address + ": " + err.Error()
			return nil, &Error{
				Code: CodeUnavailable, Message: message, Retryable: true, cause: err, ambiguous: isWritten,
			}
		}
		// A healthy node also closes streams, for example idle ones. So plain HTTP follows at once, and only its
		// failure causes a backoff and a failover.
	}

	ctx, cancel := context.WithDeadline(ctx, x.deadline)
	defer cancel()
	body, err := c.send(ctx, x, out)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	data, err := io.ReadAll(io.LimitReader(body, responseBytesMax+1))
	if err != nil {
		return nil, networkError(err)
	}
	if len(data) > responseBytesMax {
		return nil, malformed(fmt.Errorf("more than %d bytes", responseBytesMax))
	}
	return data, nil
}

// callStreamFor returns nil if the attempt must use plain HTTP.
func (c *Client) callStreamFor(ctx context.Context, x *exchange, out outgoing) *callStream {
	dialer := c.callDialers[x.address]
	if dialer == nil || !out.fitsCallStream || x.isLostOnStream || httptrace.ContextClientTrace(ctx) != nil {
		return nil
	}
	return dialer.stream()
}

// retry runs attempts on successive addresses until one has a final result or the deadline passes. A request with a
// player may first make one routed attempt on another address than the preferred one.
//
// Each attempt must end at its exchange's deadline. It gets no context for that, which a call stream would not need.
func (c *Client) retry(ctx context.Context, e effect, attempt func(*exchange) error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	now := time.Now()
	deadline := now.Add(cmp.Or(e.timeout, c.timeout))
	var x exchange
	ambiguous, onlyTLSFailed := false, true
	hasRouting := c.router != nil && e.playerID != ""
	preferred := c.preferred.Load()
	node := preferred
	if hasRouting {
		node = c.router.choose(e.playerID, preferred, now)
	}
	isRouted := node != preferred
	failures := 0 // Excludes a routed attempt.
	for attempts := 1; ; attempts++ {
		timeout := cmp.Or(e.timeout, c.attemptTimeout)
		if isRouted {
			// An address that hangs must leave time for the preferred one.
			remaining := deadline.Sub(now)
			if callerDeadline, ok := ctx.Deadline(); ok {
				remaining = min(remaining, callerDeadline.Sub(now))
			}
			timeout = min(timeout, remaining/2, routedAttemptMax)
		}
		x = exchange{
			address: c.addresses[node], startedAt: now, deadline: earlier(now.Add(timeout), deadline),
			isLostOnStream: x.isLostOnStream,
		}
		err := attempt(&x)
		failure, ok := err.(*Error)
		if hasRouting {
			hasFailed := ok && failure.Retryable && ctx.Err() != context.Canceled
			c.router.record(node, x.route, time.Now(), hasFailed)
		}

		ambiguous = ambiguous || x.isLostOnStream || (ok && failure.ambiguous)
		if ambiguous && e.slot != nil {
			// Even if a later attempt succeeds, this one may reach the shard after the slot's next write.
			e.slot.isRetired = true
		}

		// A rejection or a key conflict is the key's stored result, so it also decides the earlier attempts.
		if !ok || failure.Code == cmp.Or(e.finalCode, CodeKeyConflict) {
			return err
		}
		onlyTLSFailed = onlyTLSFailed && !ambiguous && tlsHint(failure) != ""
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
			ended := sleepBefore(ctx, delay, deadline)
			if ended == nil {
				now = time.Now()
				continue
			}
			failure.cause = errors.Join(ended, failure.cause)
			failure.Message = fmt.Sprintf("%s (%v after attempt %d)", failure.Message, ended, attempts)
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

// appendHeaders appends the fields of a plain HTTP request.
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
	return c.appendCallHeaders(headers, out)
}

// appendCallHeaders appends the fields that a call stream also carries, with its lowercase names.
func (c *Client) appendCallHeaders(headers []headerField, out outgoing) []headerField {
	if out.path == readPath || out.path == transactionsPath {
		// The client derives both parts from other data. An older server ignores the header and sends them.
		headers = append(headers, headerField{"galoo-omit", "state, put-values"})
	}
	if out.withGuard {
		headers = append(headers, headerField{"galoo-guard", "1"})
	}
	if out.key != "" {
		headers = append(headers, headerField{"idempotency-key", out.key})
	}
	if out.path == sqlPath && c.sqlAuth != nil {
		headers = append(headers, headerField{"authorization", c.sqlAuth()})
	} else if c.auth != nil {
		headers = append(headers, headerField{"authorization", c.auth()})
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

// send makes one plain HTTP request, and returns the body of a successful response.
func (c *Client) send(ctx context.Context, x *exchange, out outgoing) (io.ReadCloser, error) {
	headers := c.appendHeaders(make([]headerField, 0, 6), out)
	request, err := newRequest(ctx, gameURL(x.address, c.game), out, headers)
	if err != nil {
		return nil, invalid("%v", err)
	}
	response, err := c.http.Do(request)
	if err != nil {
		return nil, networkError(err)
	}
	x.route = response.Header.Get(routeHeader)
	if response.StatusCode == http.StatusOK {
		return response.Body, nil
	}
	defer response.Body.Close()
	data, err := io.ReadAll(io.LimitReader(response.Body, errorBytesMax))
	if err != nil {
		return nil, networkError(err)
	}
	return nil, statusError(response.StatusCode, response.Header.Get("Retry-After"), data)
}

func networkError(err error) *Error {
	if hint := tlsHint(err); hint != "" {
		return &Error{Code: CodeUnavailable, Message: err.Error() + "; " + hint, Retryable: true, cause: err}
	}
	op, ok := errors.AsType[*net.OpError](err)
	unsent := ok && op.Op == "dial"
	return &Error{Code: CodeUnavailable, Message: err.Error(), Retryable: true, cause: err, ambiguous: !unsent}
}

// statusError converts a response whose status is not 200.
func statusError(status int, retryAfter string, data []byte) error {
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
	seconds, err := strconv.ParseUint(retryAfter, 10, 16)
	if err == nil && failure.RetryAfter == 0 {
		failure.RetryAfter = time.Duration(seconds) * time.Second
	}
	return failure
}

// backoff returns a random delay below a bound that doubles with each failure.
func backoff(failures int, first, limit time.Duration) time.Duration {
	return rand.N(min(first<<min(failures, 16), limit))
}

// sleepBefore returns the context's error if the context ends or the deadline passes before the end of the delay.
func sleepBefore(ctx context.Context, delay time.Duration, deadline time.Time) error {
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	sleep(ctx, delay)
	return ctx.Err()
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
