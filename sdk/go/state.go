// Reading player state.

package galoo

import (
	"context"
	"encoding/json"
	"fmt"
	"time"
)

// Version is the commit timestamp of a cell or a row. 0 means absent.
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
	ID    string
	Cells []Cell

	version *Version
}

// Version returns the row's version. Only an unfiltered read of the current state has one.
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

// Int returns an integer cell. An absent cell counts as 0, as in an increment. Any other type is an error.
func (p Player) Int(family, qualifier string) (int64, error) {
	cell, exists := p.Cell(family, qualifier)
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

// GetMany reads up to 1,000 players at one instant, and returns them in the order of their ids.
func (c *Client) GetMany(ctx context.Context, playerIDs []string, options ...ReadOption) ([]Player, error) {
	if len(playerIDs) == 0 {
		return nil, nil
	}
	request := object{"player_ids": playerIDs}
	for _, option := range options {
		option(request)
	}
	type response struct {
		Players []struct {
			ID      string   `json:"player_id"`
			Version *Version `json:"version,string"`
			Cells   []struct {
				Family, Qualifier string
				Value             json.RawMessage
				Version           Version `json:"version,string"`
				ExpiresMS         *int64  `json:"expires_ms"`
			}
		}
	}
	players := make([]Player, len(playerIDs))
	e := effect{playerID: onlyPlayer(playerIDs, func(id string) string { return id })}
	err := post(ctx, c, "/read", e, request, func(r *response) error {
		if len(r.Players) != len(players) {
			return malformed(fmt.Errorf("%d players for %d ids", len(r.Players), len(players)))
		}
		for i, p := range r.Players {
			players[i] = Player{ID: p.ID, version: p.Version}
			for _, cell := range p.Cells {
				value, err := decodeValue(cell.Value)
				if err != nil {
					return malformed(err)
				}
				players[i].Cells = append(players[i].Cells, Cell{
					Family: cell.Family, Qualifier: cell.Qualifier, Value: value, Version: cell.Version,
					Expires: optionalTime(cell.ExpiresMS), raw: cell.Value,
				})
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return players, nil
}
