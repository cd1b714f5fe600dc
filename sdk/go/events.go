// Appending and scanning events.

package galoo

import (
	"context"
	"encoding/json"
	"fmt"
	"iter"
	"time"
)

// Event is an action of a player.
type Event struct {
	PlayerID   string
	Type       string
	Time       time.Time // Stored in milliseconds. If zero, the server uses its clock, and a Buffer the time of Add.
	Properties map[string]any
	ID         string // An optional id that deduplicates the player's events. Reads do not return it.
}

// StoredEvent is an event as scans and subscriptions return it.
type StoredEvent struct {
	Event
	Shard      uint64
	Seq        uint64 // The sequence number in the shard.
	IngestTime time.Time
}

func (e Event) encode() (json.RawMessage, error) {
	o := object{"event_type": e.Type}
	o.setNonZero("player_id", e.PlayerID)
	o.setTime("event_time_ms", e.Time)
	o.setNonZero("properties", e.Properties)
	o.setNonZero("event_id", e.ID)
	return encodeJSON(o)
}

type wireEvent struct {
	PlayerID     string `json:"player_id"`
	Type         string `json:"event_type"`
	TimeMS       *int64 `json:"event_time_ms"`
	IngestTimeMS *int64 `json:"ingest_time_ms"`
	Properties   wireProperties
	Shard, Seq   uint64
}

func (w wireEvent) stored() StoredEvent {
	event := Event{PlayerID: w.PlayerID, Type: w.Type, Time: optionalTime(w.TimeMS), Properties: w.Properties}
	return StoredEvent{Event: event, Shard: w.Shard, Seq: w.Seq, IngestTime: optionalTime(w.IngestTimeMS)}
}

// AppendResult is the result of [Client.Append].
type AppendResult struct {
	Stored    int  // The number of events that were stored, by this call or an earlier one.
	Duplicate bool // The server had seen the key before, possibly in a retry of this call.
}

// AppendError lists the events that failed permanently. The other events of the call were stored.
type AppendError struct {
	Failed []FailedEvent // Never empty.
}

// FailedEvent is an event that the server refused.
type FailedEvent struct {
	Index int // The event's index in the call.
	Err   *Error
}

func (e *AppendError) Error() string {
	return fmt.Sprintf("%v (event %d; %d failed in total)", e.Failed[0].Err, e.Failed[0].Index, len(e.Failed))
}

// Unwrap returns the error of the first failed event.
func (e *AppendError) Unwrap() error { return e.Failed[0].Err }

// Append stores up to 10,000 events or 4 MiB, and returns when they are durable. Events fail individually: with an
// [*AppendError], the result is valid too.
func (c *Client) Append(ctx context.Context, events []Event, options ...WriteOption) (AppendResult, error) {
	encoded := make([]json.RawMessage, len(events))
	for i, event := range events {
		var err error
		if encoded[i], err = event.encode(); err != nil {
			return AppendResult{}, fmt.Errorf("%w (event %d; no event was sent)", err, i)
		}
	}
	return c.appendEncoded(ctx, encoded, onlyPlayer(events, func(e Event) string { return e.PlayerID }), options)
}

// appendEncoded stores a batch. playerID is the player of all its events, or empty.
func (c *Client) appendEncoded(
	ctx context.Context, events []json.RawMessage, playerID string, options []WriteOption,
) (AppendResult, error) {
	var result AppendResult
	key, err := writeKey(options)
	if err != nil || len(events) == 0 {
		return result, err
	}
	type response struct {
		Duplicate bool
		Results   []struct {
			Status string
			Error  wireError
		}
	}
	e := effect{mayWrite: true, key: key, playerID: playerID, isPoint: true}
	err = post(ctx, c, "/events", e, object{"events": encodedList(events)}, func(r *response) error {
		if len(r.Results) != len(events) {
			return malformed(fmt.Errorf("%d results for %d events", len(r.Results), len(events)))
		}
		var failed []FailedEvent
		for i, one := range r.Results {
			if one.Status == "ok" {
				continue
			}
			failure := one.Error.toError(0)
			if failure.Retryable || failure.ambiguous {
				failure.ambiguous = true // Other events of the batch may be stored already.
				return failure
			}
			failed = append(failed, FailedEvent{Index: i, Err: failure})
		}
		result = AppendResult{Stored: len(events) - len(failed), Duplicate: r.Duplicate}
		if failed != nil {
			return &AppendError{Failed: failed}
		}
		return nil
	})
	return result, err
}

// ScanOptions selects events. The zero value selects all events of the game.
type ScanOptions struct {
	PlayerID    string    // If empty, all players.
	From, To    time.Time // The range of event times, [From, To). A zero bound is open.
	Types       []string  // If empty, all types.
	Where       []Condition
	Properties  []string // The properties to return. If empty, all.
	NewestFirst bool
	PageSize    int // Events per request, up to 10,000. The default is 1,000.
}

// Condition is a filter on an event property.
type Condition struct {
	Property string
	Op       string // One of eq, ne, lt, le, gt, ge, in, exists and absent.
	Value    any    // A slice for in. Ignored for exists and absent.
}

// Scan iterates over stored events and fetches pages on demand. An error is the last element.
func (c *Client) Scan(ctx context.Context, options ScanOptions) iter.Seq2[StoredEvent, error] {
	return func(yield func(StoredEvent, error) bool) {
		type page struct {
			Events []wireEvent
			Cursor *string
		}
		request := options.request()
		for {
			var current *page
			err := post(ctx, c, "/scan", effect{}, request, func(p *page) error { current = p; return nil })
			if err != nil {
				yield(StoredEvent{}, err)
				return
			}
			for _, event := range current.Events {
				if !yield(event.stored(), nil) {
					return
				}
			}
			if current.Cursor == nil {
				return
			}
			request["cursor"] = *current.Cursor
		}
	}
}

func (o ScanOptions) request() object {
	request := object{}
	request.setNonZero("player_id", o.PlayerID)
	request.setTime("from_ms", o.From)
	request.setTime("to_ms", o.To)
	request.setNonZero("event_types", o.Types)
	request.setNonZero("newest_first", o.NewestFirst)
	request.setNonZero("limit", o.PageSize)
	if len(o.Properties) > 0 {
		request["properties"] = o.Properties
	}
	var where []object
	for _, condition := range o.Where {
		one := object{"property": condition.Property, "op": condition.Op}
		if condition.Op != "exists" && condition.Op != "absent" {
			one["value"] = condition.Value
		}
		where = append(where, one)
	}
	request.setNonZero("where", where)
	return request
}
