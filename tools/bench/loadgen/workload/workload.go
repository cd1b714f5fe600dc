// Package workload defines the data set, the operations and their mixes. Every read verifies its result.
//
// A YCSB record is a player's cell of about 500 bytes, which an update replaces. Workload E scans a short run of
// consecutive records, like the posts of a thread. Galoo and Cassandra place players by hash, so neither can scan
// consecutive players. A thread is therefore a player: a scan reads a time range with 1 to 100 of the player's events,
// and an insert appends an event. The scan is ScanPlayer in Galoo, an index range scan in PostgreSQL, ZRANGEBYSCORE in
// Redis, and a slice of one partition in Cassandra.
package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"time"

	"galoo.example/loadgen/store"
)

type share struct {
	operation string
	percent   int
}

// The mixes. The name of a single operation is also a workload.
var mixes = map[string][]share{
	"ycsb-a": {{"read", 50}, {"write", 50}},
	"ycsb-b": {{"read", 95}, {"write", 5}},
	"ycsb-c": {{"read", 100}},
	"ycsb-d": {{"read-latest", 95}, {"insert", 5}},
	"ycsb-e": {{"scan", 95}, {"append-active", 5}},
	"ycsb-f": {{"read", 50}, {"read-modify-write", 50}},
	"game":   {{"read", 40}, {"write", 15}, {"append-active", 30}, {"trade", 5}, {"newest", 8}, {"rank", 2}},
	// The game mix for systems without trades and ranks.
	"game-basic": {{"read", 42}, {"write", 20}, {"append-active", 30}, {"newest", 8}},
	"hot":        {{"read", 50}, {"write", 25}, {"append", 25}},
	"soak":       {{"read", 35}, {"write", 15}, {"append", 30}, {"append-100", 5}, {"trade", 5}, {"recent", 8}, {"rank", 2}},
}

// Keys selects the players of a workload.
type Keys struct {
	// Distribution is uniform, zipfian, distinct (no player twice) or single (one player).
	Distribution string
	// Skip is the number of players that the distribution `distinct` omits at the start of its fixed order.
	Skip int
}

// Operation performs and verifies one request. It is safe for concurrent use.
type Operation = func(context.Context) error

type workload struct {
	*Dataset
	target store.Store
	// Choosers of any player, and of a player with a history.
	player, active chooser
	latest         func() *latest
	// Whether a second run must read exactly the same data.
	isRepeatable bool
}

// New returns the operation of a workload. For `newest-fresh`, it first writes the events that the operation reads.
func (d *Dataset) New(ctx context.Context, target store.Store, name string, keys Keys) (Operation, error) {
	w := &workload{Dataset: d, target: target, isRepeatable: keys.Distribution == "distinct"}
	w.latest = sync.OnceValue(func() *latest { return &latest{loaded: d.Players, age: zipfian(d.Players)} })
	// The last player is reserved as the hot player.
	others, active := d.Players-1, max(d.Active, 1)
	if d.FirstActive > 0 && keys.Distribution != "uniform" {
		return nil, fmt.Errorf("only the distribution uniform supports a first active player, not %q", keys.Distribution)
	}
	switch keys.Distribution {
	case "uniform":
		w.player, w.active = uniform(0, others), uniform(d.FirstActive, d.FirstActive+active)
	case "zipfian":
		w.player, w.active = scrambledZipfian(others), scrambledZipfian(active)
	case "distinct":
		w.player, w.active = distinct(others, keys.Skip), distinct(active, keys.Skip)
	case "single":
		w.player, w.active = uniform(others, others+1), uniform(0, 1)
	default:
		return nil, fmt.Errorf("unknown distribution %q: use uniform, zipfian, distinct or single", keys.Distribution)
	}
	shares, isMix := mixes[name]
	if !isMix {
		return w.operation(ctx, name)
	}
	var table []Operation
	for _, share := range shares {
		operation, err := w.operation(ctx, share.operation)
		if err != nil {
			return nil, err
		}
		for range share.percent {
			table = append(table, operation)
		}
	}
	return func(ctx context.Context) error { return table[rand.IntN(len(table))](ctx) }, nil
}

func (w *workload) operation(ctx context.Context, name string) (Operation, error) {
	log, isLog := w.target.(store.Log)
	cells, hasCells := w.target.(store.Cells)
	rows, hasRows := w.target.(store.Rows)
	db, isDatabase := w.target.(store.Database)
	economy, isEconomy := w.target.(store.Economy)
	mixer, isMixer := w.target.(store.Mixer)
	switch {
	case name == "append" && isLog:
		return w.appendEvents(log, w.player, 1), nil
	case name == "append-active" && isLog:
		return w.appendEvents(log, w.active, 1), nil
	case name == "append-100" && isLog:
		return w.appendEvents(log, w.player, pageEvents), nil
	case name == "append-mixed" && isMixer:
		return func(ctx context.Context) error {
			nowMs := time.Now().UnixMilli()
			return w.appendMixed(ctx, mixer, pageEvents, func(int) (int, int64) { return w.player(), nowMs })
		}, nil
	case name == "read" && hasCells:
		return func(ctx context.Context) error { return w.read(ctx, cells, playerID(w.player())) }, nil
	case name == "read-row" && hasRows:
		return func(ctx context.Context) error { return w.readRow(ctx, rows, playerID(w.player())) }, nil
	case name == "write" && hasCells:
		return func(ctx context.Context) error { return w.write(ctx, cells, playerID(w.player())) }, nil
	case name == "read-modify-write" && hasCells:
		return w.readModifyWrite(cells), nil
	case name == "read-latest" && hasCells:
		players := w.latest()
		return func(ctx context.Context) error { return w.read(ctx, cells, players.choose()) }, nil
	case name == "insert" && hasCells:
		return w.insert(cells), nil
	case name == "newest" && isDatabase:
		return w.newest(db, w.active, pageEvents, pageEvents, 0), nil
	case name == "newest-fresh" && isDatabase:
		players, sinceMs, err := w.writeFresh(ctx, db)
		return w.newest(db, players, pageEvents, pageEvents, sinceMs), err
	case name == "recent" && isDatabase:
		// With retention, a player can have any number of events.
		return w.newest(db, w.player, 0, pageEvents, 0), nil
	case name == "timeline" && isDatabase:
		return w.newest(db, w.player, 0, timelineEvents, 0), nil
	case name == "range" && isDatabase:
		return w.timeRange(db, func() int { return pageEvents / 2 }), nil
	case name == "scan" && isDatabase:
		return w.timeRange(db, uniform(1, pageEvents+1)), nil
	case name == "trade" && isEconomy:
		return w.trade(economy), nil
	case name == "score" && isEconomy:
		return w.score(economy), w.verifyScoresAreReplaced(ctx, economy)
	case name == "rank" && isEconomy:
		return w.rank(economy), nil
	}
	return nil, fmt.Errorf("the operation %q is unknown, or this system does not support it", name)
}

func (w *workload) appendEvents(log store.Log, players chooser, count int) Operation {
	return func(ctx context.Context) error {
		player := players()
		return log.Append(ctx, playerID(player), w.events(player, count, time.Now().UnixMilli()-int64(count-1), 1))
	}
}

func (w *workload) read(ctx context.Context, db store.Cells, id string) error {
	value, err := db.ReadCell(ctx, id)
	if err != nil {
		return err
	}
	return w.verifyCell(id, value)
}

func (w *workload) readRow(ctx context.Context, db store.Rows, id string) error {
	value, err := db.ReadRow(ctx, id)
	if err != nil {
		return err
	}
	return w.verifyCell(id, value)
}

func (w *workload) write(ctx context.Context, db store.Cells, id string) error {
	return db.WriteCell(ctx, id, w.cell(id))
}

// As in YCSB, the read and the write are separate requests.
func (w *workload) readModifyWrite(db store.Cells) Operation {
	return func(ctx context.Context) error {
		id := playerID(w.player())
		if err := w.read(ctx, db, id); err != nil {
			return err
		}
		return w.write(ctx, db, id)
	}
}

func (w *workload) insert(db store.Cells) Operation {
	players := w.latest()
	return func(ctx context.Context) error {
		id := "n" + strconv.FormatUint(rand.Uint64(), 36)
		err := w.write(ctx, db, id)
		if err == nil {
			players.add(id)
		}
		return err
	}
}

func (w *workload) newest(db store.Database, players chooser, countMin, limit int, sinceMs int64) Operation {
	return func(ctx context.Context) error {
		player := players()
		events, err := db.Newest(ctx, playerID(player), limit)
		if err != nil {
			return err
		}
		return w.verifyNewest(player, events, countMin, limit, sinceMs)
	}
}

func (w *workload) timeRange(db store.Database, length func() int) Operation {
	return func(ctx context.Context) error {
		player, count := w.active(), length()
		first := rand.IntN(historyEvents - count + 1)
		if w.isRepeatable {
			first = player % (historyEvents - count + 1)
		}
		events, err := db.Range(ctx, playerID(player), historyTimeMs(first), historyTimeMs(first+count))
		if err != nil {
			return err
		}
		return w.verifyRange(player, events, first, count)
	}
}

func (w *workload) trade(economy store.Economy) Operation {
	return func(ctx context.Context) error {
		payer, payee := w.player(), w.player()
		if payee == payer {
			payee = (payer + 1) % w.Players
		}
		return economy.Trade(ctx, playerID(payer), playerID(payee), 1+rand.Int64N(100))
	}
}

// New scores have the same distribution as the initial ones, so each lands at a uniformly random rank.
func (w *workload) score(economy store.Economy) Operation {
	return func(ctx context.Context) error {
		return economy.WriteScore(ctx, playerID(w.player()), rand.Int64N(int64(w.Players)))
	}
}

// Moves the top player to the last rank and back. A leaderboard that keeps each player's best score, as Galoo's do by
// default, would ignore at least half of the random scores and make them look cheap.
func (w *workload) verifyScoresAreReplaced(ctx context.Context, economy store.Economy) error {
	top := w.Players - 1
	if err := retry(func() error { return economy.WriteScore(ctx, playerID(top), -1) }); err != nil {
		return err
	}
	rank, err := economy.Rank(ctx, playerID(top))
	if err == nil && rank != int64(w.Players) {
		err = wrong("the lowest score has the rank %d instead of %d: the leaderboard needs all players and --mode latest", rank, w.Players)
	}
	return errors.Join(err, retry(func() error { return economy.WriteScore(ctx, playerID(top), int64(top)) }))
}

func (w *workload) rank(economy store.Economy) Operation {
	return func(ctx context.Context) error {
		player := w.player()
		rank, err := economy.Rank(ctx, playerID(player))
		if want := int64(w.Players - player); err == nil && rank != want {
			return wrong("player %d has the rank %d instead of %d", player, rank, want)
		}
		return err
	}
}
