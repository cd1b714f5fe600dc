// Declaring and querying indexes on state.

package galoo

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"time"
)

const indexesPath = "/indexes"

// IndexColumn is an indexed cell, or a member of its JSON object.
type IndexColumn struct {
	Family    string
	Qualifier string   // If empty, each cell of the family has its own entry.
	Path      []string // The names that lead to the member. If empty, the cell's value.
}

// IndexDefinition describes an index on state.
type IndexDefinition struct {
	Columns    []IndexColumn
	Unique     bool   // A write that would repeat a value is rejected with [CodeUniqueViolated].
	IgnoreCase bool   `json:"ignore_case"` // Strings that differ only in case are equal.
	IDPrefix   string `json:"id_prefix"`   // Only rows whose id has this prefix are indexed.
}

// IndexStatus is a declared index on state.
type IndexStatus struct {
	Name string
	IndexDefinition
	Ready bool // Until then, queries fail with [CodeFailedPrecondition].
	// Duplicates has examples of entries with equal values, which keep a unique index from becoming ready.
	Duplicates [][]IndexDuplicate
}

// IndexDuplicate is an entry whose value another entry of a unique index also has.
type IndexDuplicate struct {
	PlayerID  string `json:"player_id"`
	Qualifier string // The cell, in an index on each cell of a family.
}

func (s IndexStatus) progress() (name string, isReady bool, err error) {
	if s.Ready || len(s.Duplicates) == 0 {
		return s.Name, s.Ready, nil
	}
	var ids []string
	for _, duplicate := range s.Duplicates[0] {
		ids = append(ids, duplicate.PlayerID)
	}
	const format = "unique index %q is not ready, because the rows %q have the same value; change one of them"
	return s.Name, false, &Error{Code: CodeFailedPrecondition, Message: fmt.Sprintf(format, s.Name, ids)}
}

// DeclareIndex creates an index unless it exists, and waits until it is ready. It is safe to repeat. If the name has
// another definition, the error has [CodeAlreadyExists].
//
// The wait fails with [CodeFailedPrecondition] if existing rows violate a unique index, and with [CodeUnavailable] at
// the client's timeout. In both cases the index stays declared, and the status is valid too.
func (c *Client) DeclareIndex(
	ctx context.Context, name string, definition IndexDefinition, options ...DeclareOption,
) (IndexStatus, error) {
	segment, err := pathSegment(name)
	if err != nil {
		return IndexStatus{}, err
	}
	columns := make([]object, len(definition.Columns))
	for i, column := range definition.Columns {
		columns[i] = object{"family": column.Family}
		columns[i].setNonZero("qualifier", column.Qualifier)
		columns[i].setNonZero("path", column.Path)
	}
	request := object{"columns": columns}
	request.setNonZero("unique", definition.Unique)
	request.setNonZero("ignore_case", definition.IgnoreCase)
	request.setNonZero("id_prefix", definition.IDPrefix)

	declared, err := declare[IndexStatus](ctx, c, http.MethodPut, indexesPath+"/"+segment, request)
	if err != nil {
		return IndexStatus{}, err
	}
	return untilReady(ctx, c, declared, c.Indexes, options)
}

// Indexes lists the indexes on state.
func (c *Client) Indexes(ctx context.Context) ([]IndexStatus, error) {
	response, err := list[struct{ Indexes []IndexStatus }](ctx, c, indexesPath)
	return response.Indexes, err
}

// DropIndex drops an index. It returns false if there is none, possibly because an earlier attempt dropped it.
func (c *Client) DropIndex(ctx context.Context, name string) (dropped bool, err error) {
	return c.drop(ctx, indexesPath, name)
}

// Index queries a declared index on state.
type Index struct {
	client       *Client
	name         string
	families     []string
	maxStaleness time.Duration
}

// IndexQuery selects entries of an index. The zero value selects the first 100.
type IndexQuery struct {
	Equals []any // The values of the leading columns.
	// The bounds apply to the next column, and match only values of their own type. A nil bound is open.
	Greater, GreaterOrEqual, Less, LessOrEqual any
	Prefix                                     string // Instead of bounds: the next column is a string with this prefix.
	Descending                                 bool
	Limit                                      int    // Entries per page, up to 1,000. The default is 100.
	Cursor                                     string // Continues the same query after an earlier page.
}

// IndexEntry is a row that an index has found.
type IndexEntry struct {
	Player    Player // Has only the indexed cells, and those of [Index.WithFamilies].
	Qualifier string // The matching cell, in an index on each cell of a family.
}

// IndexPage is a part of an index at one instant.
type IndexPage struct {
	Entries []IndexEntry
	Cursor  string // Empty after the last page.
}

// Index returns a handle that queries an index.
func (c *Client) Index(name string) Index { return Index{client: c, name: name} }

// WithFamilies returns a handle whose entries also have the cells of up to 16 families.
func (x Index) WithFamilies(families ...string) Index { x.families = slices.Clone(families); return x }

// MaxStaleness returns a handle whose queries may share an earlier snapshot of up to this age, at most a minute. The
// age is rounded down to milliseconds. With the default of 0, each query takes a new snapshot.
func (x Index) MaxStaleness(age time.Duration) Index { x.maxStaleness = age; return x }

// Find returns the entry whose leading columns have these values, and whether there is one. If there are several, the
// error has [CodeFailedPrecondition].
func (x Index) Find(ctx context.Context, values ...any) (entry IndexEntry, found bool, err error) {
	page, err := x.Query(ctx, IndexQuery{Equals: values, Limit: 1})
	if page.Cursor != "" {
		message := fmt.Sprintf("several entries of index %q have these values; use Query", x.name)
		err = &Error{Code: CodeFailedPrecondition, Message: message}
	}
	if err != nil || len(page.Entries) == 0 {
		return IndexEntry{}, false, err
	}
	return page.Entries[0], true, nil
}

// Query returns a page of entries in the order of their values. A page also ends at 4 MiB, so follow its cursor.
func (x Index) Query(ctx context.Context, query IndexQuery) (IndexPage, error) {
	segment, err := pathSegment(x.name)
	if err != nil {
		return IndexPage{}, err
	}
	request, err := query.request()
	if err != nil {
		return IndexPage{}, err
	}
	request.setNonZero("families", x.families)
	request.setNonZero("max_staleness_ms", x.maxStaleness.Milliseconds())

	type response struct {
		Entries []struct {
			PlayerID  string `json:"player_id"`
			Qualifier string
			Cells     []wireCell
		}
		Cursor string
	}
	var page IndexPage
	e := effect{isPoint: query.Limit <= pointItemsMax}
	err = post(ctx, x.client, indexesPath+"/"+segment+"/query", e, request, func(r *response) error {
		var entries []IndexEntry
		for _, e := range r.Entries {
			cells, err := decodeCells(e.Cells)
			if err != nil {
				return malformed(err)
			}
			entries = append(entries, IndexEntry{Player: Player{ID: e.PlayerID, Cells: cells}, Qualifier: e.Qualifier})
		}
		page = IndexPage{Entries: entries, Cursor: r.Cursor}
		return nil
	})
	return page, err
}

func (q IndexQuery) request() (request object, err error) {
	equals := make([]json.RawMessage, len(q.Equals))
	for i, value := range q.Equals {
		if equals[i], err = encodeValue(value); err != nil {
			return nil, err
		}
	}
	request = object{"equals": equals}
	for name, bound := range (object{"gt": q.Greater, "gte": q.GreaterOrEqual, "lt": q.Less, "lte": q.LessOrEqual}) {
		if bound == nil {
			continue
		}
		if request[name], err = encodeValue(bound); err != nil {
			return nil, err
		}
	}
	request.setNonZero("prefix", q.Prefix)
	request.setNonZero("descending", q.Descending)
	request.setNonZero("limit", q.Limit)
	request.setNonZero("cursor", q.Cursor)
	return request, nil
}
