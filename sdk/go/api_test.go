package galoo

import (
	"encoding/json"
	"errors"
	"math"
	"testing"
	"time"
)

func TestTransactionRequestAndRejection(t *testing.T) {
	m := serve(t, fail(409, `"code":"invariant_violated","write":0,"found":-5,"found_version":"9","invariant":"gold"`))
	tx := m.client().Transaction().Sink()
	tx.Player("a").IfAbsent("", "").Increment("f", "q", -5, Floor(0)).Put("f", "n", nil, TTL(1)).Event("e", nil)
	_, err := tx.Commit(ctx, Key("k"))
	equal[error](t, err, &RejectedError{
		Code: CodeInvariantViolated, Index: -1, Found: int64(-5), FoundVersion: 9, Invariant: "gold",
	})
	equal(t, m.seen(), []call{{"/transactions", "k", "", `{"sink":true,"writes":[{"events":[{"event_type":"e"}],` +
		`"mutations":[{"family":"f","floor":0,"op":"increment","qualifier":"q","value":-5},` +
		`{"family":"f","op":"put","qualifier":"n","ttl_ms":1,"value":null}],` +
		`"player_id":"a","preconditions":[{"op":"absent"}]}]}`}})

	tx.Player("b").Put("f", "q", "\xff")
	_, err = tx.Commit(ctx)
	equal(t, CodeOf(err), CodeInvalidArgument)
}

func TestUpdate(t *testing.T) {
	read := func(n string) string {
		return `{"players":[{"player_id":"a","version":"` + n + `","cells":[{"family":"f","qualifier":"q","value":` + n +
			`,"version":"1"}]},{"player_id":"b","version":"0"}]}`
	}
	double := func(c *Client) (int64, error) {
		return UpdateValue(ctx, c, []string{"a", "b"}, func(players []Player, tx *Tx) (int64, error) {
			_, err := tx.Commit(ctx)
			equal(t, CodeOf(err), CodeInvalidArgument)
			n, err := players[0].Int("f", "q")
			tx.Player("a").Put("f", "q", 2*n)
			return 2 * n, err
		})
	}
	conflict := fail(409, `"code":"precondition_failed","write":1,"index":0`)
	m := serve(t, ok(read("1")), conflict, ok(read("2")), ok(`{"version":"3","results":[{},{},{"values":[4]}]}`))
	equal(t, must(double(m.client())), 4)
	equal(t, m.seen()[1].key == m.seen()[3].key, false)
	equal(t, m.seen()[3].body, `{"writes":[{"player_id":"a","preconditions":[{"op":"version","version":"2"}]},`+
		`{"player_id":"b","preconditions":[{"op":"version","version":"0"}]},`+
		`{"mutations":[{"family":"f","op":"put","qualifier":"q","value":4}],"player_id":"a"}]}`)

	_, err := double(serve(t, ok(read("1")), fail(409, `"code":"precondition_failed","write":2`)).client())
	equal[error](t, err, &RejectedError{Code: CodePreconditionFailed, Write: 0, Index: -1})
	_, err = double(serve(t, ok(read("1")), conflict).client(WithUpdateAttempts(1)))
	equal(t, CodeOf(err), CodeAborted)
}

func TestPerCellIsRefusedInAReadAndWithOtherOptions(t *testing.T) {
	m := serve(t, ok(`{}`))
	selection := []ReadOption{Family("f"), Qualifier("q"), PerCell()}
	_, err := m.client().Get(ctx, "a", selection...)
	equal(t, CodeOf(err), CodeInvalidArgument)
	err = m.client().UpdateSelected(ctx, []string{"a"}, append(selection, Prefix("q")), nil)
	equal(t, CodeOf(err), CodeInvalidArgument)
	equal(t, len(m.seen()), 0)
}

func TestAppendRetriesUntilEveryResultIsFinal(t *testing.T) {
	m := serve(t,
		ok(`{"results":[{"status":"ok"},{"status":"error","error":{"code":"unavailable","retryable":true}}]}`),
		ok(`{"results":[{"status":"ok"},{"status":"error","error":{"code":"invalid_argument"}}]}`))
	result, err := m.client().Append(ctx, []Event{{PlayerID: "a", Type: "t"}, {PlayerID: "b"}})
	var partial *AppendError
	equal(t, errors.As(err, &partial) && partial.Failed[0].Index == 1 && result.Stored == 1, true)
	equal(t, m.seen()[0], m.seen()[1])
}

func TestScanContinuesPastEmptyPages(t *testing.T) {
	m := serve(t, ok(`{"events":[{"seq":1}],"cursor":"x"}`), ok(`{"events":[],"cursor":"y"}`),
		ok(`{"events":[{"seq":2}],"cursor":null}`))
	var seqs []uint64
	for event, err := range m.client().Scan(ctx, ScanOptions{From: time.UnixMilli(0)}) {
		seqs = append(seqs, must(event, err).Seq)
	}
	equal(t, seqs, []uint64{1, 2})
	equal(t, m.seen()[2].body, `{"cursor":"y","from_ms":0}`)
}

func TestSQLDecodesByColumnType(t *testing.T) {
	m := serve(t, ok(`{"columns":[{"type":"numeric(30,1)"},{"type":"jsonb"},{"type":"double precision[]"}],
		"rows":[[12345678901234567890.1, {"$float":"x"}, [1.0, null, {"$float":"Infinity"}]]]}`))
	equal(t, must(m.client().SQL(ctx, "q", 1.0)).Rows[0],
		[]any{json.Number("12345678901234567890.1"), map[string]any{"$float": "x"}, []any{1.0, nil, math.Inf(1)}})
	equal(t, m.seen()[0].body, `{"parameters":[1.0],"query":"q"}`)
}

func TestRank(t *testing.T) {
	m := serve(t, ok(`{"entries":[{"rank":3,"player_id":"a","score":9}]}`), ok(`{"entries":[]}`))
	board := m.client().Leaderboard("a/b").At(time.UnixMilli(5))
	entry, ranked, err := board.Rank(ctx, "a")
	equal(t, []any{entry, ranked, err}, []any{Entry{Rank: 3, PlayerID: "a", Score: int64(9)}, true, nil})
	equal(t, m.seen()[0], call{
		path: "/leaderboards/a%2Fb/query", body: `{"around":{"after":0,"before":0,"player_id":"a"},"at_ms":5}`,
	})
	_, ranked, err = board.Rank(ctx, "b")
	equal(t, []any{ranked, err}, []any{false, nil})
}

func TestLeaderboardStalenessIsSentOnlyIfSet(t *testing.T) {
	m := serve(t, ok(`{"entries":[]}`))
	fresh := m.client().Leaderboard("l")
	stale := fresh.MaxStaleness(5 * time.Second)
	for _, board := range []Leaderboard{stale.Including("a", math.MaxUint64), stale, fresh} {
		must(board.Among(ctx, []string{"b"}))
	}
	equal(t, m.seen()[0].body,
		`{"among":["b"],"includes":{"player_id":"a","version":"18446744073709551615"},"max_staleness_ms":5000}`)
	equal(t, m.seen()[1].body, `{"among":["b"],"max_staleness_ms":5000}`)
	equal(t, m.seen()[2].body, `{"among":["b"]}`)
}

func TestLeaderboardPages(t *testing.T) {
	m := serve(t, ok(`{"entries":[{"rank":1,"partition":"de","metadata":[1]}],"next_cursor":"c","finalized":true}`))
	board := m.client().Leaderboard("l")
	page := must(board.PageAfter(ctx, "", 2))
	equal(t, page, Standings{
		Entries: []Entry{{Rank: 1, Partition: "de", Metadata: []any{int64(1)}}}, Cursor: "c", Finalized: true,
	})
	must(board.Partition("").PageAfter(ctx, page.Cursor, 2))
	equal(t, m.seen()[0].body, `{"page":{"limit":2}}`)
	equal(t, m.seen()[1].body, `{"page":{"cursor":"c","limit":2},"partition":""}`)
}

func TestLeaderboardRemovalIsRepeatedAndUsesTheHandlesScope(t *testing.T) {
	m := serve(t, disconnect, ok(`{"removed":2}`))
	board := m.client().Leaderboard("l").MaxStaleness(time.Second)
	equal(t, must(board.RemoveFromAllPeriods(ctx, "a")), 2)
	must(board.At(time.UnixMilli(5)).Partition("de").Remove(ctx, "a"))
	equal(t, m.lines()[1:], []string{
		`POST /leaderboards/l/remove {"all_periods":true,"player_id":"a"}`,
		`POST /leaderboards/l/remove {"at_ms":5,"partition":"de","player_id":"a"}`,
	})
}
