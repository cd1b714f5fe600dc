// Reading player state.

package galoo

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"time"
)

const readPath = "/read"

// Version is the commit timestamp of a cell. 0 means absent. A row's version also changes when one of its cells
// expires, so compare it only for equality.
type Version uint64

// Cell is one version of a value in a player's state.
type Cell struct {
	Family, Qualifier string
	Value             any
	Version           Version
	Expires           time.Time // Zero if the value does not expire.

	raw json.RawMessage
}

// Decode unmarshals the cell's value into a target, such as a pointer to a struct, by the rules of [encoding/json].
func (c Cell) Decode(target any) error {
	if name, content := wrapper(c.raw); name != "" {
		return json.Unmarshal(content, target)
	}
	return json.Unmarshal(c.raw, target)
}

// Player is a player's state. An unknown player has no cells.
type Player struct {
	ID     string
	Cells  []Cell
	Cursor string // Continues a read with a [Limit]. Empty after the last page.

	version *Version
	guard   string // For the precondition that these cells are unchanged, if an update has read them.
}

// Version returns the row's version. Only an unfiltered read of the current state, or one with [RowVersion], has one.
func (p Player) Version() (version Version, ok bool) {
	if p.version == nil {
		return 0, false
	}
	return *p.version, true
}

// Cell returns the newest version of a cell, and whether the cell exists.
func (p Player) Cell(family, qualifier string) (cell Cell, ok bool) {
	for _, c := range p.Cells {
		if c.Family == family && c.Qualifier == qualifier && (!ok || c.Version > cell.Version) {
			cell, ok = c, true
		}
	}
	return cell, ok
}

// Int returns an integer cell. As in an increment, an absent cell counts as 0, and a float such as 15.0 counts as an
// integer if it is below 2^53. Any other value is an error.
func (p Player) Int(family, qualifier string) (int64, error) {
	cell, exists := p.Cell(family, qualifier)
	if f, isFloat := cell.Value.(float64); isFloat && f == math.Trunc(f) && math.Abs(f) < 1<<53 {
		return int64(f), nil
	}
	n, ok := cell.Value.(int64)
	if exists && !ok {
		return 0, invalid("cell %s:%s of player %q is %T, not an integer", family, qualifier, p.ID, cell.Value)
	}
	return n, nil
}

// ReadOption configures a read of player state.
type ReadOption func(object)

// Family reads only one column family.
func Family(name string) ReadOption { return func(o object) { o["family"] = name } }

// Qualifier reads only one cell of the [Family].
func Qualifier(name string) ReadOption { return func(o object) { o["qualifier"] = name } }

// Prefix reads only the cells of the [Family] whose qualifier has the prefix.
func Prefix(prefix string) ReadOption { return func(o object) { o["prefix"] = prefix } }

// FromQualifier reads only the cells of the [Family] whose qualifier is at least this one.
func FromQualifier(first string) ReadOption { return func(o object) { o["from"] = first } }

// ToQualifier reads only the cells of the [Family] whose qualifier is less than this one. An empty one is no bound.
func ToQualifier(end string) ReadOption { return func(o object) { o["to"] = end } }

// Limit reads a page of up to n cells of each player. A page also ends at 2 MiB, so follow [Player.Cursor].
func Limit(n int) ReadOption { return func(o object) { o["limit"] = n } }

// Reverse starts with the last cell.
func Reverse() ReadOption { return func(o object) { o["reverse"] = true } }

// Cursor continues a read of one player after an earlier page with the same options. An empty cursor has no effect.
func Cursor(cursor string) ReadOption { return func(o object) { o.setNonZero("cursor", cursor) } }

// RowVersion makes a read of a part of a row return [Player.Version]. It excludes [AsOf].
func RowVersion() ReadOption { return func(o object) { o["with_row_version"] = true } }

// AsOf reads the state at an earlier time.
func AsOf(t time.Time) ReadOption { return func(o object) { o["as_of_ms"] = t.UnixMilli() } }

// Versions reads up to n versions of each cell. The default is 1.
func Versions(n int) ReadOption { return func(o object) { o["versions"] = n } }

// Get reads one player.
func (c *Client) Get(ctx context.Context, playerID string, options ...ReadOption) (Player, error) {
	players, err := c.GetMany(ctx, []string{playerID}, options...)
	if err != nil {
		return Player{}, err
	}
	return players[0], nil
}

// GetMany reads up to 1,000 players at one instant, and returns them in the order of their ids. It fails if the cells
// exceed 4 MiB.
func (c *Client) GetMany(ctx context.Context, playerIDs []string, options ...ReadOption) ([]Player, error) {
	if len(playerIDs) == 0 {
		return nil, nil
	}
	request := object{"player_ids": playerIDs}
	for _, option := range options {
		option(request)
	}
	if request[perCellField] != nil {
		return nil, invalid("PerCell is an option of UpdateSelected, not of a read")
	}
	withGuard := request[guardField] != nil
	delete(request, guardField)
	type response struct {
		Players []struct {
			ID      string     `json:"player_id"`
			Version *Version   `json:"version,string"`
			Guard   string     `json:"guard"`
			Cells   []wireCell `json:"cells"`
			Cursor  string     `json:"cursor"`
		} `json:"players"`
	}
	players := make([]Player, len(playerIDs))
	e := effect{playerID: onlyPlayer(playerIDs, func(id string) string { return id })}
	e.isPoint = len(playerIDs) <= pointItemsMax
	e.withGuard = withGuard
	err := post(ctx, c, readPath, e, request, func(r *response) error {
		if len(r.Players) != len(players) {
			return malformed(fmt.Errorf("%d players for %d ids", len(r.Players), len(players)))
		}
		for i, p := range r.Players {
			cells, err := decodeCells(p.Cells)
			if err != nil {
				return malformed(err)
			}
			players[i] = Player{ID: p.ID, Cells: cells, Cursor: p.Cursor, version: p.Version, guard: p.Guard}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return players, nil
}

// wireCell has a tag on every field, because an exact name is matched faster than one in another case.
type wireCell struct {
	Family    string          `json:"family"`
	Qualifier string          `json:"qualifier"`
	Value     json.RawMessage `json:"value"`
	Version   Version         `json:"version,string"`
	ExpiresMS *int64          `json:"expires_ms"`
}

func decodeCells(encoded []wireCell) (cells []Cell, err error) {
	cells = slices.Grow(cells, len(encoded))
	for _, cell := range encoded {
		value, err := decodeValue(cell.Value)
		if err != nil {
			return nil, err
		}
		cells = append(cells, Cell{
			Family: cell.Family, Qualifier: cell.Qualifier, Value: value, Version: cell.Version,
			Expires: optionalTime(cell.ExpiresMS), raw: cell.Value,
		})
	}
	return cells, nil
}
