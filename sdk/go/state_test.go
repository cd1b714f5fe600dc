package galoo

import (
	"errors"
	"fmt"
	"math"
	"strings"
	"testing"
	"time"
)

var responseTooLarge = fail(400, `"code":"invalid_argument","message":"the cells total 9; the response limit is 4"`)

// pageOf returns the response to a read of one player, with one cell.
func pageOf(id string, version int, qualifier, cursor string) string {
	const format = `{"players":[{"player_id":%q,"version":"%d","cursor":%q,` +
		`"cells":[{"family":"f","qualifier":%q,"value":1,"version":"1"}]}]}`
	return fmt.Sprintf(format, id, version, cursor, qualifier)
}

func TestSmallOperationsAndOmittedPutValues(t *testing.T) {
	m := serve(t, ok(`{"version":"7","results":[{"values":[50,1.0,7,null,null,null,null]}]}`))
	tx := m.client().Transaction().SourceOf("gems").SourceOf("gold").SinkOf()
	save := map[string]any{"hp": 1}
	tx.Player("a").Increment("f", "e", 70, Ceiling(50), Clamp(), KeepExpiry()).
		Min("f", "l", 1.0).Max("f", "t", 7, ExpiresAt(time.UnixMilli(5))).
		MergePatch("f", "s", map[string]any{"x": nil}).Put("f", "s", save).Put("f", "b", []byte{255}).Put("f", "n", nil)
	save["hp"] = 2
	want := []any{int64(50), 1.0, int64(7), nil, map[string]any{"hp": int64(1)}, []byte{255}, nil}
	equal(t, must(tx.Commit(ctx)).Results, [][]any{want})
	equal(t, m.header(0, "Galoo-Omit"), "state, put-values")
	equal(t, m.seen()[0].body, `{"sources":["gems","gold"],"writes":[{"mutations":[`+
		`{"ceiling":50,"clamp":true,"family":"f","keep_expiry":true,"op":"increment","qualifier":"e","value":70},`+
		`{"family":"f","op":"min","qualifier":"l","value":1.0},`+
		`{"expires_at_ms":5,"family":"f","op":"max","qualifier":"t","value":7},`+
		`{"family":"f","op":"merge_patch","qualifier":"s","value":{"x":null}},`+
		`{"family":"f","op":"put","qualifier":"s","value":{"hp":1}},`+
		`{"family":"f","op":"put","qualifier":"b","value":{"$bytes":"/w=="}},`+
		`{"family":"f","op":"put","qualifier":"n","value":null}],"player_id":"a"}]}`)
}

func TestUniqueViolationNamesItsIndex(t *testing.T) {
	m := serve(t, fail(409, `"code":"unique_violated","write":0,"unique_index":"names"`))
	equal[error](t, increment(ctx, m.client()), &RejectedError{Code: CodeUniqueViolated, Index: -1, UniqueIndex: "names"})
}

func TestIntAcceptsOnlyExactFloats(t *testing.T) {
	intOf := func(value any) (int64, error) { return Player{Cells: []Cell{{Value: value}}}.Int("", "") }
	equal(t, must(intOf(-15.0)), -15)
	for _, value := range []any{15.5, float64(1 << 53), math.Inf(-1), math.NaN(), "15"} {
		equal(t, CodeOf(errorOf(intOf(value))), CodeInvalidArgument)
	}
}

func TestReadOfAPage(t *testing.T) {
	m := serve(t, ok(pageOf("a", 3, "q", "next")))
	c := m.client()
	page := must(c.Get(ctx, "a", Family("f"), FromQualifier("m"), ToQualifier("t"), Limit(2), Reverse(), Cursor("")))
	must(c.Get(ctx, "a", Cursor(page.Cursor), RowVersion()))
	equal(t, m.header(0, "Galoo-Omit"), "state, put-values")
	equal(t, m.lines(), []string{
		`POST /read {"family":"f","from":"m","limit":2,"player_ids":["a"],"reverse":true,"to":"t"}`,
		`POST /read {"cursor":"next","player_ids":["a"],"with_row_version":true}`,
	})
}

func TestUpdateAsksForTheRowVersionOnlyWithASelection(t *testing.T) {
	m := serve(t, ok(pageOf("a", 3, "q", "")))
	count := func(selection ...ReadOption) (int, error) {
		decide := func(players []Player, _ *Tx) (int, error) { return len(players[0].Cells), nil }
		return UpdateSelectedValue(ctx, m.client(), []string{"a"}, selection, decide)
	}
	equal(t, must(count()), 1)
	equal(t, must(count(Family("f"))), 1)
	for _, option := range []ReadOption{AsOf(time.Now()), Versions(2), Cursor("c")} {
		equal(t, CodeOf(errorOf(count(option))), CodeInvalidArgument)
	}
	equal(t, m.lines(), []string{
		`POST /read {"player_ids":["a"]}`, `POST /read {"family":"f","player_ids":["a"],"with_row_version":true}`,
	})
	equal(t, []string{m.header(0, "Galoo-Guard"), m.header(1, "Galoo-Guard")}, []string{"", "1"})
}

func TestUpdateReadsLargeRowsInPages(t *testing.T) {
	m := serve(t,
		responseTooLarge, ok(pageOf("a", 1, "stale", "c")), ok(pageOf("a", 2, "y", "")),
		responseTooLarge, ok(pageOf("a", 2, "x", "c")), ok(pageOf("a", 2, "y", "")), ok(pageOf("b", 5, "z", "")),
		ok(`{"version":"6","results":[{},{}]}`))
	var seen []string
	err := m.client().Update(ctx, []string{"a", "b"}, func(players []Player, _ *Tx) error {
		for _, player := range players {
			for _, cell := range player.Cells {
				seen = append(seen, player.ID+cell.Qualifier+player.Cursor)
			}
		}
		return nil
	})
	equal(t, err, nil)
	equal(t, seen, []string{"ax", "ay", "bz"})
	// The function wrote nothing, but the players were not read at one instant.
	equal(t, m.lines()[4:], []string{
		`POST /read {"limit":100000,"player_ids":["a"],"with_row_version":true}`,
		`POST /read {"cursor":"c","limit":100000,"player_ids":["a"],"with_row_version":true}`,
		`POST /read {"limit":100000,"player_ids":["b"],"with_row_version":true}`,
		`POST /transactions {"writes":[{"player_id":"a","preconditions":[{"op":"version","version":"2"}]},` +
			`{"player_id":"b","preconditions":[{"op":"version","version":"5"}]}]}`,
	})
}

func TestUpdateWithALimitReadsOnePageOfEachPlayer(t *testing.T) {
	m := serve(t, responseTooLarge, ok(pageOf("a", 1, "x", "more")))
	cursor := func(players []Player, _ *Tx) (string, error) { return players[0].Cursor, nil }
	equal(t, must(UpdateSelectedValue(ctx, m.client(), []string{"a"}, []ReadOption{Limit(1)}, cursor)), "more")
	equal(t, m.lines()[1:], []string{`POST /read {"limit":1,"player_ids":["a"],"with_row_version":true}`})
}

func TestUpdateOfALargeRowFails(t *testing.T) {
	unreachable := func([]Player, *Tx) error { return errors.New("the function was called") }
	withoutPages := serve(t, responseTooLarge, fail(400, `"code":"invalid_argument","message":"unknown field limit"`))
	err := withoutPages.client().Update(ctx, []string{"a"}, unreachable)
	equal(t, strings.Contains(err.Error(), "the response limit is"), true)

	changing := serve(t, responseTooLarge, ok(pageOf("a", 1, "x", "c")), ok(pageOf("a", 2, "y", "")))
	equal(t, CodeOf(changing.client(WithUpdateAttempts(1)).Update(ctx, []string{"a"}, unreachable)), CodeAborted)
}
