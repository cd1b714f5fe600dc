// Building and committing transactions.

package galoo

import (
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"time"
)

const transactionsPath = "/transactions"

// Tx builds a transaction of up to 2,048 writes to up to 256 players. Values are copied when they are added, and Commit
// reports the first invalid one. A Tx is not safe for concurrent use.
type Tx struct {
	client         *Client
	writes         []*Write
	source, sink   bool
	sources, sinks []string
	managed        bool // Update commits the transaction.
	err            error
}

// Write is one player's part of a transaction. Preconditions see the state before the transaction, and mutations
// apply in order. Every mutation, even an increment, replaces the cell's expiry unless it has [KeepExpiry].
type Write struct {
	tx                       *Tx
	playerID                 string
	preconditions, mutations []object
	events                   []json.RawMessage
}

// Committed is the result of a transaction.
type Committed struct {
	Version   Version // The version of every cell that the transaction wrote.
	Results   [][]any // For each write, the new value after each mutation. Deletes and merge patches give nil.
	Duplicate bool    // The key was used before, possibly in a retry of this call, and this is its first result.
}

// Transaction starts an empty transaction. Nothing is sent before [Tx.Commit].
func (c *Client) Transaction() *Tx { return &Tx{client: c} }

// Player adds a write. Each call adds a new one, even for the same player.
func (tx *Tx) Player(playerID string) *Write {
	w := &Write{tx: tx, playerID: playerID}
	tx.writes = append(tx.writes, w)
	return w
}

// Source allows the transaction to increase conserved sums.
func (tx *Tx) Source() *Tx { tx.source = true; return tx }

// Sink allows the transaction to decrease conserved sums.
func (tx *Tx) Sink() *Tx { tx.sink = true; return tx }

// SourceOf allows the transaction to increase only the sums of the named invariants. It excludes [Tx.Source].
func (tx *Tx) SourceOf(invariants ...string) *Tx {
	tx.sources = append(tx.sources, invariants...)
	return tx
}

// SinkOf allows the transaction to decrease only the sums of the named invariants. It excludes [Tx.Sink].
func (tx *Tx) SinkOf(invariants ...string) *Tx {
	tx.sinks = append(tx.sinks, invariants...)
	return tx
}

// Commit applies all writes or none. If the state does not allow them, the error is a [*RejectedError]. A second call
// applies the transaction again, unless it has the same [Key].
func (tx *Tx) Commit(ctx context.Context, options ...WriteOption) (Committed, error) {
	var result Committed
	if tx.managed {
		return result, invalid("do not call Commit inside Update, which commits when the function returns")
	}
	if tx.err != nil {
		return result, tx.err
	}
	e := effect{mayWrite: true, isPoint: true}
	if len(tx.writes) > 0 {
		e.playerID = tx.writes[0].playerID
	}
	var err error
	if slots := &tx.client.slots; len(options) == 0 && slots.isEnabled.Load() {
		e.slot = slots.acquire()
		defer slots.release(e.slot)
		e.key = e.slot.nextKey()
	} else if e.key, err = writeKey(options); err != nil {
		return result, err
	}

	writes := make([]object, len(tx.writes))
	for i, w := range tx.writes {
		writes[i] = object{"player_id": w.playerID}
		writes[i].setNonZero("preconditions", w.preconditions)
		writes[i].setNonZero("mutations", w.mutations)
		writes[i].setNonZero("events", encodedList(w.events))
	}
	request := object{"writes": writes}
	request.setNonZero("source", tx.source)
	request.setNonZero("sink", tx.sink)
	request.setNonZero("sources", tx.sources)
	request.setNonZero("sinks", tx.sinks)
	type response struct {
		Version Version `json:"version,string"`
		Results []struct {
			Values []wireValue `json:"values"`
		} `json:"results"`
		Duplicate bool `json:"duplicate"`
	}
	err = post(ctx, tx.client, transactionsPath, e, request, func(r *response) error {
		if len(r.Results) != len(writes) {
			return malformed(fmt.Errorf("%d results for %d writes", len(r.Results), len(writes)))
		}
		results := make([][]any, len(writes))
		for i, write := range r.Results {
			var err error
			if results[i], err = tx.writes[i].results(write.Values); err != nil {
				return malformed(err)
			}
		}
		result = Committed{Version: r.Version, Duplicate: r.Duplicate, Results: results}
		return nil
	})
	return result, err
}

// results returns the value after each mutation. The server omits those of puts, so they come from the request.
func (w *Write) results(returned []wireValue) (values []any, err error) {
	for i, v := range returned {
		if v.value == nil && i < len(w.mutations) && w.mutations[i]["op"] == "put" {
			if v.value, err = decodeValue(json.RawMessage(w.mutations[i]["value"].(encodedValue))); err != nil {
				return nil, err
			}
		}
		values = append(values, v.value)
	}
	return values, nil
}

// MutationOption configures a mutation.
type MutationOption func(object)

// Floor rejects an increment whose result is below n.
func Floor(n int64) MutationOption { return func(o object) { o["floor"] = n } }

// Ceiling rejects an increment whose result is above n.
func Ceiling(n int64) MutationOption { return func(o object) { o["ceiling"] = n } }

// Clamp makes an increment stop at its [Floor] or [Ceiling] instead of rejecting the transaction.
func Clamp() MutationOption { return func(o object) { o["clamp"] = true } }

// MaxElements makes an append keep only the newest n elements.
func MaxElements(n int) MutationOption { return func(o object) { o["max_elements"] = n } }

// TTL makes the written value expire, and overrides the family's time to live. 0 means no expiry.
func TTL(d time.Duration) MutationOption { return func(o object) { o["ttl_ms"] = milliseconds(d) } }

// ExpiresAt makes the written value expire at a time. It excludes [TTL]. A time in the past deletes the cell.
func ExpiresAt(t time.Time) MutationOption {
	return func(o object) { o["expires_at_ms"] = t.UnixMilli() }
}

// KeepExpiry keeps the expiry of an existing cell, so that [TTL] and [ExpiresAt] apply only to a new one.
func KeepExpiry() MutationOption { return func(o object) { o["keep_expiry"] = true } }

// Put sets a cell.
func (w *Write) Put(family, qualifier string, value any, options ...MutationOption) *Write {
	return w.mutate(w.withValue("put", family, qualifier, value), options)
}

// Increment adds to an integer cell. An absent cell counts as 0.
func (w *Write) Increment(family, qualifier string, amount int64, options ...MutationOption) *Write {
	return w.mutate(w.withValue("increment", family, qualifier, amount), options)
}

// Min keeps the smaller of a cell's number and an integer or a float. An absent cell takes the number.
func (w *Write) Min(family, qualifier string, number any, options ...MutationOption) *Write {
	return w.mutate(w.withValue("min", family, qualifier, number), options)
}

// Max keeps the larger of a cell's number and an integer or a float. An absent cell takes the number.
func (w *Write) Max(family, qualifier string, number any, options ...MutationOption) *Write {
	return w.mutate(w.withValue("max", family, qualifier, number), options)
}

// MergePatch merges a map or a struct into a cell's JSON object, as in RFC 7396. A member that is nil is removed, so a
// struct's optional fields need omitempty. An absent cell counts as an empty object.
func (w *Write) MergePatch(family, qualifier string, patch any, options ...MutationOption) *Write {
	return w.mutate(w.withValue("merge_patch", family, qualifier, patch), options)
}

// Append adds an element to the end of a list cell.
func (w *Write) Append(family, qualifier string, value any, options ...MutationOption) *Write {
	return w.mutate(w.withValue("append", family, qualifier, value), options)
}

// SetAdd adds an element to a set cell.
func (w *Write) SetAdd(family, qualifier string, value any, options ...MutationOption) *Write {
	return w.mutate(w.withValue("set_add", family, qualifier, value), options)
}

// SetRemove removes an element from a set cell.
func (w *Write) SetRemove(family, qualifier string, value any, options ...MutationOption) *Write {
	return w.mutate(w.withValue("set_remove", family, qualifier, value), options)
}

// Delete deletes a cell.
func (w *Write) Delete(family, qualifier string) *Write {
	return w.mutate(operation("delete", family, qualifier), nil)
}

// DeleteFamily deletes the player's cells in a family.
func (w *Write) DeleteFamily(family string) *Write {
	return w.mutate(operation("delete_family", family, ""), nil)
}

// DeleteRow deletes all cells of the player.
func (w *Write) DeleteRow() *Write { return w.mutate(operation("delete_row", "", ""), nil) }

// Event records an event at the server's time. The properties may be nil.
func (w *Write) Event(eventType string, properties map[string]any) *Write {
	return w.EventAt(time.Time{}, eventType, properties)
}

// EventAt records an event with an explicit time.
func (w *Write) EventAt(t time.Time, eventType string, properties map[string]any) *Write {
	w.events = append(w.events, w.keepError(Event{Type: eventType, Time: t, Properties: properties}.encode()))
	return w
}

// IfEquals requires a cell to have a value.
func (w *Write) IfEquals(family, qualifier string, value any) *Write {
	return w.require(w.withValue("equals", family, qualifier, value))
}

// IfAbsent requires a cell to be absent. An empty family and qualifier mean the whole row.
func (w *Write) IfAbsent(family, qualifier string) *Write {
	return w.require(operation("absent", family, qualifier))
}

// IfExists requires a cell to exist. An empty family and qualifier mean the whole row.
func (w *Write) IfExists(family, qualifier string) *Write {
	return w.require(operation("exists", family, qualifier))
}

// IfVersion requires a cell to have a version. An empty family and qualifier mean the whole row.
func (w *Write) IfVersion(family, qualifier string, version Version) *Write {
	o := operation("version", family, qualifier)
	o["version"] = strconv.FormatUint(uint64(version), 10)
	return w.require(o)
}

// IfWithin requires an integer cell to be in an inclusive range. Use math.MinInt64 or math.MaxInt64 for an open end.
func (w *Write) IfWithin(family, qualifier string, low, high int64) *Write {
	o := operation("within", family, qualifier)
	o["min"], o["max"] = low, high
	return w.require(o)
}

func operation(op, family, qualifier string) object {
	o := object{"op": op}
	o.setNonZero("family", family)
	o.setNonZero("qualifier", qualifier)
	return o
}

func (w *Write) withValue(op, family, qualifier string, value any) object {
	o := operation(op, family, qualifier)
	o["value"] = encodedValue(w.keepError(encodeValue(value)))
	return o
}

// keepError defers an encoding error to Commit, so that calls can be chained.
func (w *Write) keepError(data json.RawMessage, err error) json.RawMessage {
	if err != nil && w.tx.err == nil {
		w.tx.err = fmt.Errorf("%w (player %q)", err, w.playerID)
	}
	return data
}

func (w *Write) mutate(mutation object, options []MutationOption) *Write {
	for _, option := range options {
		option(mutation)
	}
	w.mutations = append(w.mutations, mutation)
	return w
}

func (w *Write) require(precondition object) *Write {
	w.preconditions = append(w.preconditions, precondition)
	return w
}
