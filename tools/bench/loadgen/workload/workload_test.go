package workload

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"testing"

	"galoo.example/loadgen/store"
)

func testDataset(t *testing.T) *Dataset {
	var text strings.Builder
	for i := range 97 {
		fmt.Fprintf(&text, "type%d\t{\"x\":%d.50,\"y\":true}\n", i, i)
	}
	d, err := NewDataset(text.String()+"empty\t{}\n", 100, 10)
	if err != nil {
		t.Fatal(err)
	}
	return d
}

func TestMixesAddUpTo100Percent(t *testing.T) {
	for name, shares := range mixes {
		total := 0
		for _, share := range shares {
			total += share.percent
		}
		if total != 100 {
			t.Errorf("%s adds up to %d", name, total)
		}
	}
}

func TestZipfianHasTheSkewOfYCSB(t *testing.T) {
	const players, draws = 1000, 200_000
	counts, choose := make([]float64, players), scrambledZipfian(players)
	for range draws {
		counts[choose()]++
	}
	// The sum of i^-0.99 is 7.729 up to 1,000, and 5.295 up to 100.
	top := 0.0
	for rank := range 100 {
		top += counts[permute(rank, players)]
	}
	if first := counts[permute(0, players)]; math.Abs(first/draws-1/7.729) > 0.01 || math.Abs(top/draws-5.295/7.729) > 0.03 {
		t.Errorf("the first player has %v of the draws, and the first 100 have %v", first/draws, top/draws)
	}
}

func TestDistinctRepeatsNoPlayer(t *testing.T) {
	seen := map[int]bool{}
	for _, choose := range []chooser{distinct(600, 0), distinct(600, 300)} {
		for range 300 {
			seen[choose()] = true
		}
	}
	if len(seen) != 600 {
		t.Errorf("%d distinct players", len(seen))
	}
}

func TestLatestContinuesWithTheLoadedPlayers(t *testing.T) {
	for age, want := range []string{"newer", "older", "p9", "p8"} {
		players := &latest{loaded: 10, age: func() int { return age }}
		players.add("older")
		players.add("newer")
		if got := players.choose(); got != want {
			t.Errorf("age %d: %s instead of %s", age, got, want)
		}
	}
}

func TestVerificationRejectsWrongResults(t *testing.T) {
	d := testDataset(t)
	history := d.events(3, historyEvents, historyStartMs, historyStepMs)
	newest := slices.Clone(history)
	slices.Reverse(newest)
	later := d.events(3, 1, historyTimeMs(1000), 1)
	changed := []store.Event{history[0]}
	changed[0].Properties = `{"x":-1}`
	cell := d.cell("p3")
	for name, test := range map[string]struct {
		err     error
		isWrong bool
	}{
		"cell":                  {d.verifyCell("p3", cell), false},
		"another player's cell": {d.verifyCell("p4", cell), true},
		"truncated cell":        {d.verifyCell("p3", cell[:len(cell)-1]), true},
		"empty cell":            {d.verifyCell("p3", ""), true},
		"range":                 {d.verifyRange(3, history[5:55], 5, 50), false},
		"short range":           {d.verifyRange(3, history[5:54], 5, 50), true},
		"shifted range":         {d.verifyRange(3, history[6:56], 5, 50), true},
		"another player's":      {d.verifyRange(4, history[5:55], 5, 50), true},
		"changed properties":    {d.verifyRange(3, changed, 0, 1), true},
		"newest":                {d.verifyNewest(3, newest[:100], 100, 100, 0), false},
		"newest with an append": {d.verifyNewest(3, slices.Concat(later, newest[:99]), 100, 100, 0), false},
		"too few":               {d.verifyNewest(3, newest[:99], 100, 100, 0), true},
		"not the newest":        {d.verifyNewest(3, newest[1:101], 100, 100, 0), true},
		"out of order":          {d.verifyNewest(3, slices.Concat(newest[:99], later), 100, 100, 0), true},
		"stale":                 {d.verifyNewest(3, newest[:100], 100, 100, later[0].TimeMs), true},
	} {
		if errors.Is(test.err, ErrWrong) != test.isWrong {
			t.Errorf("%s: %v", name, test.err)
		}
	}
	if !equalJSON(`{"x":1.50,"y":true}`, `{"y":true,"x":1.5}`) {
		t.Error("the spelling of properties must not matter")
	}
}

func TestExportWritesEventsInTheTimeRange(t *testing.T) {
	var output bytes.Buffer
	if err := testDataset(t).Export(&output, 2000, 1000, 5000); err != nil {
		t.Fatal(err)
	}
	lines := slices.Collect(bytes.Lines(output.Bytes()))
	if len(lines) != 2000 {
		t.Fatalf("%d lines", len(lines))
	}
	for _, line := range lines {
		var event struct {
			TimeMs int64 `json:"ts_ms"`
		}
		if err := json.Unmarshal(line, &event); err != nil || event.TimeMs < 1000 || event.TimeMs >= 5000 {
			t.Fatalf("%s: %v", line, err)
		}
	}
}

// board is a leaderboard in memory. Its other methods panic.
type board struct {
	store.Economy
	scores    map[string]int64
	keepsBest bool
}

func newBoard(players int, keepsBest bool) board {
	b := board{scores: map[string]int64{}, keepsBest: keepsBest}
	for player := range players {
		b.scores[playerID(player)] = int64(player)
	}
	return b
}

func (b board) WriteScore(_ context.Context, player string, score int64) error {
	if !b.keepsBest || score > b.scores[player] {
		b.scores[player] = score
	}
	return nil
}

func (b board) Rank(_ context.Context, player string) (int64, error) {
	rank := int64(1)
	for _, score := range b.scores {
		if score > b.scores[player] {
			rank++
		}
	}
	return rank, nil
}

func TestScoreRejectsALeaderboardThatKeepsTheBestScore(t *testing.T) {
	d := testDataset(t)
	for _, keepsBest := range []bool{false, true} {
		scores := newBoard(d.Players, keepsBest)
		_, err := d.New(t.Context(), scores, "score", Keys{Distribution: "uniform"})
		if errors.Is(err, ErrWrong) != keepsBest {
			t.Errorf("keepsBest %v: %v", keepsBest, err)
		}
		if !maps.Equal(scores.scores, newBoard(d.Players, keepsBest).scores) {
			t.Errorf("keepsBest %v: the check has changed a score", keepsBest)
		}
	}
}
