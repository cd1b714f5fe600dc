package calls

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	sdk "galoo.example/galoo"
	"github.com/redis/go-redis/v9"
)

type step struct {
	Op, Family, Qualifier string
	Value                 any
	Floor                 *int64
	MaxElements           int `json:"max_elements"`
	TTLMs                 int `json:"ttl_ms"`
}

type sdkDescription struct {
	Verb, Family, Qualifier, Prefix, Index string
	Player, Value                          any
	Limit                                  int
	Reverse                                bool
	PerCell                                bool `json:"per_cell"`
	AsOfAgoMs                              int  `json:"as_of_ago_ms"`
	TTLMs                                  int  `json:"ttl_ms"`
	Writes                                 []struct {
		Player string
		Steps  []step
	}
}

func milliseconds(count int) time.Duration { return time.Duration(count) * time.Millisecond }

func asList(players any) []string {
	if player, isSingle := players.(string); isSingle {
		return []string{player}
	}
	return players.([]string)
}

func (d sdkDescription) selection() (options []sdk.ReadOption) {
	add := func(isSet bool, option sdk.ReadOption) {
		if isSet {
			options = append(options, option)
		}
	}
	add(d.Family != "", sdk.Family(d.Family))
	add(d.Qualifier != "", sdk.Qualifier(d.Qualifier))
	add(d.Prefix != "", sdk.Prefix(d.Prefix))
	add(d.Limit > 0, sdk.Limit(d.Limit))
	add(d.Reverse, sdk.Reverse())
	add(d.PerCell, sdk.PerCell())
	return options
}

func (s step) bind(arguments columns) (func(w *sdk.Write, number int), error) {
	var options []sdk.MutationOption
	if s.Floor != nil {
		options = append(options, sdk.Floor(*s.Floor))
	}
	if s.MaxElements > 0 {
		options = append(options, sdk.MaxElements(s.MaxElements))
	}
	if s.TTLMs > 0 {
		options = append(options, sdk.TTL(milliseconds(s.TTLMs)))
	}

	value := arguments.bind(s.Value)
	switch s.Op {
	case "event":
		return func(w *sdk.Write, n int) { w.Event("jump", map[string]any{"height": value(n)}) }, nil
	case "increment":
		return func(w *sdk.Write, n int) { w.Increment(s.Family, s.Qualifier, value(n).(int64), options...) }, nil
	case "delete":
		return func(w *sdk.Write, _ int) { w.Delete(s.Family, s.Qualifier) }, nil
	case "require_exists":
		return func(w *sdk.Write, _ int) { w.IfExists(s.Family, s.Qualifier) }, nil
	}
	mutate, exists := map[string]func(*sdk.Write, string, string, any, ...sdk.MutationOption) *sdk.Write{
		"put":         (*sdk.Write).Put,
		"max":         (*sdk.Write).Max,
		"merge_patch": (*sdk.Write).MergePatch,
		"append":      (*sdk.Write).Append,
		"set_add":     (*sdk.Write).SetAdd,
	}[s.Op]
	if !exists {
		return nil, fmt.Errorf("unknown op %q", s.Op)
	}
	return func(w *sdk.Write, n int) { mutate(w, s.Family, s.Qualifier, value(n), options...) }, nil
}

func commitCall(game *sdk.Client, d sdkDescription, arguments columns) (call, error) {
	players := make([]argument, len(d.Writes))
	steps := make([][]func(*sdk.Write, int), len(d.Writes))
	for i, write := range d.Writes {
		players[i] = arguments.bind(write.Player)
		for _, s := range write.Steps {
			apply, err := s.bind(arguments)
			if err != nil {
				return nil, err
			}
			steps[i] = append(steps[i], apply)
		}
	}
	return func(ctx context.Context, number int) (any, error) {
		tx := game.Transaction()
		for i := range players {
			for _, player := range asList(players[i](number)) {
				write := tx.Player(player)
				for _, apply := range steps[i] {
					apply(write, number)
				}
			}
		}
		_, err := tx.Commit(ctx)
		return nil, err
	}, nil
}

// Increments the cell that an update has read. With a TTL, it also writes a cell that expires.
func (d sdkDescription) decide(players []sdk.Player, tx *sdk.Tx) error {
	count, err := players[0].Int(d.Family, d.Qualifier)
	write := tx.Player(players[0].ID).Put(d.Family, d.Qualifier, count+1)
	if d.TTLMs > 0 {
		write.Put("buffs", "shield", 1, sdk.TTL(milliseconds(d.TTLMs)))
	}
	return err
}

// Returns the first page of a scan, or all events if the options have no page size.
func scan(ctx context.Context, game *sdk.Client, options sdk.ScanOptions) (events []sdk.StoredEvent, err error) {
	for event, err := range game.Scan(ctx, options) {
		if err != nil {
			return nil, err
		}
		if events = append(events, event); len(events) == options.PageSize {
			break
		}
	}
	return events, nil
}

func sdkCall(game *sdk.Client, description []byte, arguments columns) (call, error) {
	var d sdkDescription
	if err := json.Unmarshal(description, &d); err != nil {
		return nil, err
	}
	players, value := arguments.bind(d.Player), arguments.bind(d.Value)
	player := func(n int) string { return players(n).(string) }
	selection, board, index := d.selection(), game.Leaderboard("scores"), game.Index(d.Index).WithFamilies(d.Family)

	switch d.Verb {
	case "get":
		return func(ctx context.Context, n int) (any, error) {
			if d.AsOfAgoMs > 0 {
				return game.Get(ctx, player(n), sdk.AsOf(time.Now().Add(-milliseconds(d.AsOfAgoMs))))
			}
			return game.Get(ctx, player(n), selection...)
		}, nil
	case "get_many":
		return func(ctx context.Context, n int) (any, error) {
			return game.GetMany(ctx, asList(players(n)), selection...)
		}, nil
	case "find":
		return func(ctx context.Context, n int) (any, error) {
			entry, _, err := index.Find(ctx, value(n))
			return entry, err
		}, nil
	case "query":
		return func(ctx context.Context, n int) (any, error) {
			return index.Query(ctx, sdk.IndexQuery{Equals: []any{value(n)}})
		}, nil
	case "top":
		return func(ctx context.Context, _ int) (any, error) { return board.Top(ctx, d.Limit) }, nil
	case "rank":
		return func(ctx context.Context, n int) (any, error) {
			entry, _, err := board.Rank(ctx, player(n))
			return entry, err
		}, nil
	case "around":
		return func(ctx context.Context, n int) (any, error) { return board.Around(ctx, player(n), d.Limit, d.Limit) }, nil
	case "among":
		return func(ctx context.Context, n int) (any, error) { return board.Among(ctx, asList(players(n))) }, nil
	case "scan":
		return func(ctx context.Context, n int) (any, error) {
			return scan(ctx, game, sdk.ScanOptions{PlayerID: player(n), NewestFirst: true, PageSize: d.Limit})
		}, nil
	case "scan_where":
		return func(ctx context.Context, n int) (any, error) {
			return scan(ctx, game, sdk.ScanOptions{Where: []sdk.Condition{{Property: d.Index, Op: "eq", Value: value(n)}}})
		}, nil
	case "append":
		return func(ctx context.Context, n int) (any, error) {
			var events []sdk.Event
			for _, id := range asList(players(n)) {
				events = append(events, sdk.Event{PlayerID: id, Type: "jump", Properties: map[string]any{"height": value(n)}})
			}
			result, err := game.Append(ctx, events)
			return result.Stored, err
		}, nil
	case "alias":
		return func(ctx context.Context, n int) (any, error) {
			aliased, err := game.Alias(ctx, value(n).(string), player(n))
			return aliased.PlayerID, err
		}, nil
	case "commit":
		return commitCall(game, d, arguments)
	case "update":
		return func(ctx context.Context, n int) (any, error) {
			return nil, game.UpdateSelected(ctx, asList(players(n)), selection, d.decide)
		}, nil
	}
	return nil, fmt.Errorf("unknown verb %q", d.Verb)
}

// Returns the members of a client's result that the other system also has.
func plain(result any) any {
	switch result := result.(type) {
	case sdk.Player:
		var cells []any
		for _, cell := range result.Cells {
			cells = append(cells, map[string]any{"qualifier": cell.Qualifier, "value": cell.Value})
		}
		return map[string]any{"id": result.ID, "cells": cells}
	case []sdk.Player:
		return plainList(result)
	case sdk.IndexEntry:
		return plain(result.Player)
	case sdk.IndexPage:
		return plainList(result.Entries)
	case sdk.Entry:
		return []any{result.Rank, result.PlayerID, result.Score}
	case sdk.Standings:
		return plainList(result.Entries)
	case sdk.StoredEvent:
		return []any{result.PlayerID, result.Type, result.Properties}
	case []sdk.StoredEvent:
		return plainList(result)
	case []redis.Cmder:
		return plainReplies(result)
	}
	return result
}

func plainList[T any](results []T) (list []any) {
	for _, result := range results {
		list = append(list, plain(result))
	}
	return list
}
