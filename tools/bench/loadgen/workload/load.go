package workload

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"galoo.example/loadgen/store"
)

const (
	// LoadClients is the number of concurrent requests that write the data set.
	LoadClients    = 64
	playersPerCall = 50
	// Players take turns with runs of this many events, so that no store receives a history already clustered.
	eventsPerRun    = 10
	freshPlayersMax = 1_000
	attemptsMax     = 300
	retryDelay      = 200 * time.Millisecond
)

// Load creates the players from the number `from` onwards. If that is 0 and the system stores events, it also writes
// the histories.
func (d *Dataset) Load(ctx context.Context, loader store.Loader, from int) error {
	calls := (d.Players - from + playersPerCall - 1) / playersPerCall
	err := inParallel(calls, func(call int) error {
		var players []store.Player
		for first, i := from+call*playersPerCall, 0; i < playersPerCall && first+i < d.Players; i++ {
			id := playerID(first + i)
			players = append(players, store.Player{ID: id, Cell: d.cell(id), Gold: initialGold, Score: int64(first + i)})
		}
		return retry(func() error { return loader.CreatePlayers(ctx, players) })
	})
	log, isLog := loader.(store.Log)
	if err != nil || from > 0 || !isLog {
		return err
	}
	return d.writeRuns(ctx, log, d.FirstActive, d.Active, historyEvents, historyStartMs, historyStepMs)
}

// WriteHistories writes the histories of the active players in order of time, in batches that mix players.
func (d *Dataset) WriteHistories(ctx context.Context, mixer store.Mixer) error {
	count := d.Active * historyEvents
	return inParallel((count+pageEvents-1)/pageEvents, func(call int) error {
		return d.appendMixed(ctx, mixer, min(pageEvents, count-call*pageEvents), func(i int) (int, int64) {
			number := call*pageEvents + i
			return d.FirstActive + number%d.Active, historyTimeMs(number / d.Active)
		})
	})
}

// Appends one batch. `event` returns the player and the time of each of its events.
func (d *Dataset) appendMixed(ctx context.Context, mixer store.Mixer, count int, event func(int) (int, int64)) error {
	players, events := make([]string, count), make([]store.Event, count)
	for i := range count {
		player, timeMs := event(i)
		players[i], events[i] = playerID(player), d.payload(player, timeMs)
	}
	return mixer.AppendMixed(ctx, players, events)
}

// Writes 100 current events for some players without a history. Returns these players and the first event time.
func (d *Dataset) writeFresh(ctx context.Context, log store.Log) (chooser, int64, error) {
	players, firstMs := min(max(d.Active, 1), freshPlayersMax), time.Now().UnixMilli()-pageEvents
	return uniform(d.Active, d.Active+players), firstMs, d.writeRuns(ctx, log, d.Active, players, pageEvents, firstMs, 1)
}

func (d *Dataset) writeRuns(ctx context.Context, log store.Log, firstPlayer, players, eventsEach int, firstMs, stepMs int64) error {
	return inParallel(players*eventsEach/eventsPerRun, func(call int) error {
		player, run := firstPlayer+call%players, int64(call/players)
		events := d.events(player, eventsPerRun, firstMs+run*eventsPerRun*stepMs, stepMs)
		return retry(func() error { return log.Append(ctx, playerID(player), events) })
	})
}

// Export writes NDJSON events of uniformly chosen players, evenly spaced over [fromMs, toMs).
func (d *Dataset) Export(output io.Writer, count, fromMs, toMs int64) error {
	writer, players := bufio.NewWriterSize(output, 1<<20), uniform(0, d.Players)
	for i := range count {
		player := players()
		event := d.payload(player, fromMs+int64(float64(toMs-fromMs)*float64(i)/float64(count)))
		kind, err := json.Marshal(event.Type)
		if err != nil {
			return err
		}
		rest := "," + event.Properties[1:]
		if event.Properties == "{}" {
			rest = "}"
		}
		fmt.Fprintf(writer, `{"player_id":"%s","ts_ms":%d,"event_type":%s%s`+"\n", playerID(player), event.TimeMs, kind, rest)
	}
	return writer.Flush()
}

func retry(write func() error) error {
	for attempt := 1; ; attempt++ {
		if err := write(); !errors.Is(err, store.ErrRetry) || attempt == attemptsMax {
			return err
		}
		time.Sleep(retryDelay)
	}
}

// Runs the calls 0 to count-1, and stops at the first error.
func inParallel(count int, call func(int) error) error {
	var next atomic.Int64
	var failure atomic.Pointer[error]
	var clients sync.WaitGroup
	for range LoadClients {
		clients.Go(func() {
			for index := int(next.Add(1)) - 1; index < count && failure.Load() == nil; index = int(next.Add(1)) - 1 {
				if err := call(index); err != nil {
					failure.CompareAndSwap(nil, &err)
				}
			}
		})
	}
	clients.Wait()
	if err := failure.Load(); err != nil {
		return *err
	}
	return nil
}
