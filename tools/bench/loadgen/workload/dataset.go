package workload

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"strconv"
	"strings"

	"galoo.example/loadgen/store"
)

const (
	cellBytes   = 500
	initialGold = 1_000_000_000
	// The number of events that a read of the newest events returns, and the longest time range.
	pageEvents = 100
	// The number of events that a support tool or a game's screen shows.
	timelineEvents = 20

	historyEvents  = 200
	historyStartMs = 1_735_689_600_000 // 2025-01-01
	historyStepMs  = 60_001
)

// ErrWrong marks a response with the wrong content.
var ErrWrong = errors.New("wrong result")

func wrong(format string, arguments ...any) error {
	return fmt.Errorf("%w: %s", ErrWrong, fmt.Sprintf(format, arguments...))
}

// Dataset derives every stored value from its key, so that any process can verify any read.
//
// Each player has a cell, gold, and a score equal to the player's number. Active players, from the number
// FirstActive on, also have a history of 200 events. The workload `score` replaces the scores with random ones, so
// `rank` reports wrong results after it, until the data set is loaded again.
type Dataset struct {
	Players, Active, FirstActive int
	text                         string
	payloads                     []store.Event
}

// NewDataset parses ASCII lines that consist of an event type, a tab and a JSON object.
func NewDataset(text string, players, active int) (*Dataset, error) {
	if players < 2 || active < 0 || active > players/2 {
		return nil, fmt.Errorf("%d players with %d active: need at least 2, and at most half of them active", players, active)
	}
	if len(text) <= cellBytes {
		return nil, fmt.Errorf("the payloads have %d bytes, but need more than %d", len(text), cellBytes)
	}
	d := &Dataset{Players: players, Active: active, text: text}
	for line := range strings.Lines(text) {
		kind, properties, found := strings.Cut(strings.TrimSuffix(line, "\n"), "\t")
		if !found {
			return nil, fmt.Errorf("payload line %d has no tab", len(d.payloads)+1)
		}
		d.payloads = append(d.payloads, store.Event{Type: kind, Properties: properties})
	}
	return d, nil
}

func playerID(player int) string { return "p" + strconv.Itoa(player) }

func historyTimeMs(index int) int64 { return historyStartMs + int64(index)*historyStepMs }

func (d *Dataset) payload(player int, timeMs int64) store.Event {
	event := d.payloads[(scramble(uint64(player))+uint64(timeMs))%uint64(len(d.payloads))]
	event.TimeMs = timeMs
	return event
}

// Returns new events at evenly spaced times.
func (d *Dataset) events(player, count int, firstMs, stepMs int64) []store.Event {
	events := make([]store.Event, count)
	for i := range events {
		events[i] = d.payload(player, firstMs+int64(i)*stepMs)
		events[i].ID = rand.Int64()
	}
	return events
}

// Returns a new cell value: the player's id, a random offset, and the payload text at that offset.
func (d *Dataset) cell(id string) string {
	offset := rand.IntN(len(d.text) - cellBytes)
	return id + ":" + strconv.Itoa(offset) + ":" + d.text[offset:offset+cellBytes]
}

func (d *Dataset) verifyCell(id, value string) error {
	owner, rest, _ := strings.Cut(value, ":")
	number, content, _ := strings.Cut(rest, ":")
	offset, err := strconv.Atoi(number)
	if err != nil || owner != id || offset < 0 || offset >= len(d.text)-cellBytes || content != d.text[offset:offset+cellBytes] {
		return wrong("the cell of %s is %.60q", id, value)
	}
	return nil
}

// Verifies the type of every event, and the properties of a random one. Parsing all properties would take more CPU
// time than some servers need for the read.
func (d *Dataset) verifyContent(player int, events []store.Event) error {
	if len(events) == 0 {
		return nil
	}
	sample := rand.IntN(len(events))
	for i, event := range events {
		want := d.payload(player, event.TimeMs)
		if event.Type != want.Type || i == sample && !equalJSON(event.Properties, want.Properties) {
			return wrong("player %d has the event %v instead of %v", player, event, want)
		}
	}
	return nil
}

// Galoo preserves the values of properties, but not their order or spelling.
func equalJSON(a, b string) bool {
	if a == b {
		return true
	}
	var x, y any
	return json.Unmarshal([]byte(a), &x) == nil && json.Unmarshal([]byte(b), &y) == nil && reflect.DeepEqual(x, y)
}

// Verifies the newest events of a player: at least countMin, in order, and none before sinceMs. Events from the history
// must be its last ones, without gaps.
func (d *Dataset) verifyNewest(player int, events []store.Event, countMin, limit int, sinceMs int64) error {
	if len(events) < countMin || len(events) > limit {
		return wrong("player %d has %d newest events instead of %d to %d", player, len(events), countMin, limit)
	}
	next := historyEvents - 1
	for i, event := range events {
		if event.TimeMs < sinceMs || i > 0 && event.TimeMs > events[i-1].TimeMs {
			return wrong("newest event %d of player %d is out of order or too old", i, player)
		}
		if event.TimeMs < historyTimeMs(historyEvents) {
			if event.TimeMs != historyTimeMs(next) {
				return wrong("player %d lacks event %d of the history", player, next)
			}
			next--
		}
	}
	return d.verifyContent(player, events)
}

// Verifies that the events are exactly `count` events of the player's history, from the index `first`.
func (d *Dataset) verifyRange(player int, events []store.Event, first, count int) error {
	if len(events) != count {
		return wrong("a time range of player %d has %d events instead of %d", player, len(events), count)
	}
	for i, event := range events {
		if event.TimeMs != historyTimeMs(first+i) {
			return wrong("player %d lacks event %d of the history", player, first+i)
		}
	}
	return d.verifyContent(player, events)
}
