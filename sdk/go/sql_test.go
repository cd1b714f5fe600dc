package galoo

import (
	"errors"
	"net/http"
	"strings"
	"testing"
	"time"
)

const emptyTable = `{"columns":[],"rows":[]}`

func TestSQLWriteIsNotResentAfterAnAmbiguousFailure(t *testing.T) {
	for _, failure := range []http.HandlerFunc{
		disconnect, status(502, "proxy"), ok(`{"col`), fail(504, `"code":"outcome_unknown"`),
	} {
		m := serve(t, unavailable, failure, ok(emptyTable))
		_, err := m.client().SQL(ctx, "INSERT INTO t VALUES (1)")
		var unknown *OutcomeUnknownError
		equal(t, errors.As(err, &unknown) && unknown.Key == "" && !strings.Contains(err.Error(), "key"), true)
		equal(t, len(m.seen()), 2)
	}
	_, err := serve(t, fail(400, `"code":"sql_error"`)).client().SQL(ctx, "DROP TABLE t")
	equal(t, CodeOf(err), CodeSQLError)
}

func TestOnlySQLQueriesAreResent(t *testing.T) {
	for statement, want := range map[string]Code{
		" (select created_at FROM t);\n":                     "",
		"WITH a AS (SELECT 1) TABLE a":                       "",
		"DROP TABLE t":                                       CodeOutcomeUnknown,
		"SELECT 1; DROP TABLE t":                             CodeOutcomeUnknown,
		"SELECT 1 INTO t":                                    CodeOutcomeUnknown,
		"WITH a AS (SELECT 1) insert into t SELECT * FROM a": CodeOutcomeUnknown,
		"-- comment\nSELECT 1":                               CodeOutcomeUnknown,
	} {
		_, err := serve(t, disconnect, ok(emptyTable)).client().SQL(ctx, statement)
		equal(t, statement+string(CodeOf(err)), statement+string(want))
	}
}

func TestSQLTimesAreSentInUTC(t *testing.T) {
	m := serve(t, ok(emptyTable))
	at := time.Date(2026, 1, 2, 3, 0, 0, 0, time.FixedZone("JST", 9*3600))
	must(m.client().SQL(ctx, "q", at, &at, (*time.Time)(nil)))
	equal(t, m.seen()[0].body, `{"parameters":["2026-01-01T18:00:00Z","2026-01-01T18:00:00Z",null],"query":"q"}`)
}

func TestSQLStalenessIsSentOnlyIfSet(t *testing.T) {
	m := serve(t, ok(emptyTable))
	must(m.client().SQLWithOptions(ctx, SQLOptions{}, "q", 1))
	must(m.client().SQLWithOptions(ctx, SQLOptions{MaxStaleness: 5 * time.Second}, "q", 1))
	equal(t, m.seen()[0].body, `{"parameters":[1],"query":"q"}`)
	equal(t, m.seen()[1].body, `{"max_staleness_ms":5000,"parameters":[1],"query":"q"}`)
}
