// The operations on player state.

package main

import (
	"context"
	"fmt"
	"math"
	"sync/atomic"
	"time"

	"galoo.example/galoo"
)

type operation struct {
	Op, Family, Qualifier    string
	Value                    tagged
	Version                  galoo.Version `json:"version,string"`
	Floor, Ceiling, Min, Max *int64
	TTLMS                    *int64 `json:"ttl_ms"`
	ExpiresAtMS              *int64 `json:"expires_at_ms"`
	MaxElements              *int   `json:"max_elements"`
	KeepExpiry               bool   `json:"keep_expiry"`
	Clamp                    bool
}

func transact(ctx context.Context, game *galoo.Client, r request) (any, error) {
	tx := game.Transaction().SourceOf(r.Sources...).SinkOf(r.Sinks...)
	if r.Source {
		tx.Source()
	}
	if r.Sink {
		tx.Sink()
	}
	for _, write := range r.Writes {
		w := tx.Player(write.PlayerID)
		for _, o := range append(write.Preconditions, write.Mutations...) {
			if err := o.addTo(w); err != nil {
				return nil, err
			}
		}
		for _, e := range write.Events {
			w.EventAt(e.native().Time, e.Type, e.Properties)
		}
	}
	result, err := tx.Commit(ctx, r.writeOptions()...)
	results := convert(result.Results, tagAll)
	return object{"version": fmt.Sprint(result.Version), "duplicate": result.Duplicate, "results": results}, err
}

func (o operation) addTo(w *galoo.Write) error {
	switch o.Op {
	case "put":
		w.Put(o.Family, o.Qualifier, o.Value.value, o.options()...)
	case "increment":
		amount, ok := o.Value.value.(int64)
		if !ok {
			return &galoo.Error{Code: galoo.CodeInvalidArgument, Message: "the amount must be an integer"}
		}
		w.Increment(o.Family, o.Qualifier, amount, o.options()...)
	case "min":
		w.Min(o.Family, o.Qualifier, o.Value.value, o.options()...)
	case "max":
		w.Max(o.Family, o.Qualifier, o.Value.value, o.options()...)
	case "merge_patch":
		w.MergePatch(o.Family, o.Qualifier, o.Value.value, o.options()...)
	case "append":
		w.Append(o.Family, o.Qualifier, o.Value.value, o.options()...)
	case "set_add":
		w.SetAdd(o.Family, o.Qualifier, o.Value.value, o.options()...)
	case "set_remove":
		w.SetRemove(o.Family, o.Qualifier, o.Value.value, o.options()...)
	case "delete":
		w.Delete(o.Family, o.Qualifier)
	case "delete_family":
		w.DeleteFamily(o.Family)
	case "delete_row":
		w.DeleteRow()
	case "equals":
		w.IfEquals(o.Family, o.Qualifier, o.Value.value)
	case "absent":
		w.IfAbsent(o.Family, o.Qualifier)
	case "exists":
		w.IfExists(o.Family, o.Qualifier)
	case "version":
		w.IfVersion(o.Family, o.Qualifier, o.Version)
	case "within":
		w.IfWithin(o.Family, o.Qualifier, valueOr(o.Min, math.MinInt64), valueOr(o.Max, math.MaxInt64))
	default:
		return &galoo.Error{Code: galoo.CodeInvalidArgument, Message: "unknown operation " + o.Op}
	}
	return nil
}

func (o operation) options() (options []galoo.MutationOption) {
	if o.Floor != nil {
		options = append(options, galoo.Floor(*o.Floor))
	}
	if o.Ceiling != nil {
		options = append(options, galoo.Ceiling(*o.Ceiling))
	}
	if o.TTLMS != nil {
		options = append(options, galoo.TTL(duration(*o.TTLMS)))
	}
	if o.ExpiresAtMS != nil {
		options = append(options, galoo.ExpiresAt(time.UnixMilli(*o.ExpiresAtMS)))
	}
	if o.KeepExpiry {
		options = append(options, galoo.KeepExpiry())
	}
	if o.Clamp {
		options = append(options, galoo.Clamp())
	}
	if o.MaxElements != nil {
		options = append(options, galoo.MaxElements(*o.MaxElements))
	}
	return options
}

func valueOr(n *int64, fallback int64) int64 {
	if n == nil {
		return fallback
	}
	return *n
}

// selection returns the options of a read, without its cursor.
func (r request) selection() (options []galoo.ReadOption) {
	add := func(isSet bool, option galoo.ReadOption) {
		if isSet {
			options = append(options, option)
		}
	}
	add(r.Family != "", galoo.Family(r.Family))
	add(r.Qualifier != "", galoo.Qualifier(r.Qualifier))
	add(r.Prefix != "", galoo.Prefix(r.Prefix))
	add(r.From != "", galoo.FromQualifier(r.From))
	add(r.To != "", galoo.ToQualifier(r.To))
	add(r.Limit != 0, galoo.Limit(r.Limit))
	add(r.Reverse, galoo.Reverse())
	return options
}

func read(ctx context.Context, game *galoo.Client, r request) (any, error) {
	player, err := game.Get(ctx, r.PlayerID, append(r.selection(), galoo.Cursor(r.Cursor))...)
	cells := convert(player.Cells, func(cell galoo.Cell) object {
		return object{"family": cell.Family, "qualifier": cell.Qualifier, "value": tagged{cell.Value}}
	})
	return object{"cells": cells, "cursor": nullable(player.Cursor)}, err
}

func tally(players []galoo.Player, tx *galoo.Tx) error {
	for _, player := range players {
		tx.Player(player.ID).Put("tally", "cells", len(player.Cells))
	}
	return nil
}

func cellUpdates(ctx context.Context, game *galoo.Client, r request) (any, error) {
	var decisions atomic.Int64
	decide := func(players []galoo.Player, tx *galoo.Tx) error {
		decisions.Add(1)
		for _, player := range players {
			n, err := player.Int(r.Family, r.Qualifier)
			if err != nil {
				return err
			}
			tx.Player(player.ID).Put(r.Family, r.Qualifier, n+1)
		}
		return nil
	}
	selection := append(r.selection(), galoo.PerCell())
	result, err := repeat(r, func() error { return game.UpdateSelected(ctx, r.PlayerIDs, selection, decide) })
	result["decisions"] = decisions.Load()
	return result, err
}

func cellMap(player galoo.Player) object {
	cells := object{}
	for _, cell := range player.Cells {
		cells[cell.Family+":"+cell.Qualifier] = tagged{cell.Value}
	}
	return cells
}
