// The requests that all declared objects share. Every change is idempotent, so it is repeated after any transient
// failure, and a backend can make it at every start.

package galoo

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"
)

// DeclareOption configures the declaration of an object that is built in the background.
type DeclareOption func(waits *bool)

// NoWait makes a declaration return the object's status even if it is not ready.
func NoWait() DeclareOption { return func(waits *bool) { *waits = false } }

// declare sends a declaration and returns its response.
func declare[R any](ctx context.Context, c *Client, method, path string, request object) (response R, err error) {
	err = roundTrip(ctx, c, method, path, idempotentWrite, request, func(r *R) error { response = *r; return nil })
	// Another definition of the name has the HTTP status of a rejection, but it is not a result of the game's state.
	if rejected, ok := errors.AsType[*RejectedError](err); ok {
		err = rejected.Unwrap()
	}
	return response, err
}

// list returns the response of a route that lists objects.
func list[R any](ctx context.Context, c *Client, path string) (response R, err error) {
	err = roundTrip(ctx, c, http.MethodGet, path, effect{}, nil, func(r *R) error { response = *r; return nil })
	return response, err
}

// drop deletes an object below listPath whose route responds with 404 if it does not exist.
func (c *Client) drop(ctx context.Context, listPath, name string) (existed bool, err error) {
	segment, err := pathSegment(name)
	if err != nil {
		return false, err
	}
	e := idempotentWrite
	e.finalCode = CodeNotFound
	err = roundTrip(ctx, c, http.MethodDelete, listPath+"/"+segment, e, nil, func(*struct{}) error { return nil })
	if CodeOf(err) != CodeNotFound {
		return err == nil, err
	}
	// An unknown game and an older server give the same error, and also fail this request.
	_, err = list[struct{}](ctx, c, listPath)
	return false, err
}

// buildStatus is the status of an object that is built in the background.
type buildStatus interface {
	// progress returns the object's name and whether it is ready, and an error if waiting would not make it ready.
	progress() (name string, isReady bool, err error)
}

// untilReady waits for up to the client's timeout, and returns the last status even with an error. It polls the list
// instead of repeating the declaration, which would undo a concurrent drop.
func untilReady[S buildStatus](
	ctx context.Context, c *Client, current S, listAll func(context.Context) ([]S, error), options []DeclareOption,
) (S, error) {
	waits := true
	for _, option := range options {
		option(&waits)
	}
	if !waits {
		return current, nil
	}
	deadline := time.Now().Add(c.timeout)
	for polls := 0; ; polls++ {
		name, isReady, err := current.progress()
		if isReady || err != nil {
			return current, err
		}
		if time.Now().After(deadline) {
			message := fmt.Sprintf("%q is declared, but still being built after %v; repeat the call", name, c.timeout)
			return current, &Error{Code: CodeUnavailable, Message: message, Retryable: true}
		}
		if !sleep(ctx, pollDelay(polls)) {
			return current, ctx.Err()
		}

		all, err := listAll(ctx)
		if err != nil {
			return current, err
		}
		position := slices.IndexFunc(all, func(other S) bool {
			otherName, _, _ := other.progress()
			return otherName == name
		})
		if position < 0 {
			message := fmt.Sprintf("%q was dropped while it was being built", name)
			return current, &Error{Code: CodeNotFound, Message: message}
		}
		current = all[position]
	}
}

// pollDelay returns the delay before a status request, which grows with the number of earlier ones.
func pollDelay(polls int) time.Duration { return backoff(polls, 20*time.Millisecond, time.Second) }
