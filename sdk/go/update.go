// Optimistic read-decide-commit transactions.

package galoo

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

// pageCellsMax is a row's maximum number of cells, so that only its size ends a page.
const pageCellsMax = 100_000

// errRowChanged reports a conflict between two pages of a row.
var errRowChanged = errors.New("galoo: the row changed while it was read in pages")

// perCellField marks a selection with [PerCell]. It is never sent.
const perCellField = "per_cell"

// guardField marks a read that asks for the guards of its players. It is sent as a header.
const guardField = "with_guard"

// PerCell makes only a change of the selected cell a conflict in [Client.UpdateSelected]. The rest of the selection
// must be exactly [Family] and [Qualifier]. A plain read refuses this option.
func PerCell() ReadOption { return func(o object) { o[perCellField] = true } }

// Update reads the players at one instant, calls decide, and commits the writes that decide added to tx, provided that
// none of those players has changed. The players are in the order of their ids.
//
// After a conflict it starts again, so decide must have no side effects. When [WithUpdateAttempts] is reached, the
// error has [CodeAborted]. An error from decide is returned unchanged, and nothing is written.
//
// If the cells exceed the 4 MiB of one response, Update reads each player in pages. Then decide may see different
// players at different instants, but Update succeeds only if they all still have those states.
//
// After an [*OutcomeUnknownError], read the state to find out whether the update was applied.
func (c *Client) Update(ctx context.Context, playerIDs []string, decide func(players []Player, tx *Tx) error) error {
	return c.UpdateSelected(ctx, playerIDs, nil, decide)
}

// UpdateSelected is like [Client.Update], but reads only the selected cells. A write to any cell of a player is still
// a conflict, unless the selection has [PerCell]. It must not contain [AsOf], [Versions] or [Cursor].
func (c *Client) UpdateSelected(
	ctx context.Context, playerIDs []string, selection []ReadOption, decide func(players []Player, tx *Tx) error,
) error {
	fields := object{}
	for _, option := range selection {
		option(fields)
	}
	if fields["as_of_ms"] != nil || fields["versions"] != nil || fields["cursor"] != nil {
		return invalid("the selection of an update cannot contain AsOf, Versions or Cursor")
	}
	family, _ := fields["family"].(string)
	qualifier, _ := fields["qualifier"].(string)
	perCell := fields[perCellField] != nil
	delete(fields, perCellField)
	if perCell {
		// A family or a range could gain cells that no precondition covers.
		if family == "" || qualifier == "" || len(fields) > 2 {
			return invalid("PerCell needs a selection of exactly one cell: a Family and a Qualifier only")
		}
		selection = []ReadOption{Family(family), Qualifier(qualifier)}
	} else if len(fields) > 0 {
		// Without a selection the option is unnecessary, and an older server would refuse it.
		selection = append(slices.Clip(selection), RowVersion())
	}

	for attempt := range c.updateAttempts {
		if attempt > 0 && !sleep(ctx, backoff(attempt, 4*time.Millisecond, 500*time.Millisecond)) {
			return ctx.Err()
		}
		players, isSnapshot, err := c.readForUpdate(ctx, playerIDs, selection, fields["limit"] != nil)
		if err == errRowChanged {
			continue
		} else if err != nil {
			return err
		}

		// The version checks come first, so that a stale read is reported as a conflict instead of as its consequence.
		tx := &Tx{client: c, managed: true}
		for _, player := range players {
			if perCell {
				cell, _ := player.Cell(family, qualifier) // An absent or expired cell has version 0.
				tx.Player(player.ID).IfVersion(family, qualifier, cell.Version)
				continue
			}
			if player.guard != "" {
				tx.Player(player.ID).require(object{"op": "guard", "guard": player.guard})
				continue
			}
			version, ok := player.Version()
			if !ok {
				return malformed(fmt.Errorf("player %q has no row version", player.ID))
			}
			tx.Player(player.ID).IfVersion("", "", version)
		}
		checks := len(tx.writes)
		// Only the checks prove that players who were read one after another had these states at the same time.
		if err := decide(players, tx); err != nil || (isSnapshot && len(tx.writes) == checks) {
			return err
		}

		tx.managed = false
		_, err = tx.Commit(ctx)
		rejected, ok := errors.AsType[*RejectedError](err)
		if !ok || rejected.Write < 0 {
			return err
		}
		if rejected.Write >= checks || rejected.Code != CodePreconditionFailed {
			rejected.Write = max(rejected.Write-checks, -1) // The caller counts only its own writes.
			return err
		}
	}
	message := fmt.Sprintf("the players changed concurrently in each of %d attempts", c.updateAttempts)
	return &Error{Code: CodeAborted, Message: message, Retryable: true}
}

// readForUpdate returns the players with their versions, and whether they were read at one instant.
func (c *Client) readForUpdate(
	ctx context.Context, playerIDs []string, selection []ReadOption, hasLimit bool,
) (players []Player, isSnapshot bool, err error) {
	withGuard := func(o object) {
		if o["with_row_version"] != nil {
			o[guardField] = true
		}
	}
	players, err = c.GetMany(ctx, playerIDs, append(slices.Clip(selection), withGuard)...)
	tooLarge, ok := errors.AsType[*Error](err)
	// The error has no code of its own.
	if !ok || !strings.Contains(tooLarge.Message, "the response limit is") {
		return players, true, err
	}

	for _, id := range playerIDs {
		var player Player
		if hasLimit {
			player, err = c.Get(ctx, id, selection...)
		} else {
			player, err = c.readInPages(ctx, id, selection)
		}
		// A server without pages refuses their fields, which would hide the cause.
		if CodeOf(err) == CodeInvalidArgument {
			return nil, false, tooLarge
		} else if err != nil {
			return nil, false, err
		}
		players = append(players, player)
	}
	return players, len(players) == 1, nil
}

// readInPages reads the selected cells of a row of any size, or fails with errRowChanged.
func (c *Client) readInPages(ctx context.Context, playerID string, selection []ReadOption) (Player, error) {
	options := slices.Concat(selection, []ReadOption{Limit(pageCellsMax), RowVersion()})
	player, err := c.Get(ctx, playerID, options...)
	if err != nil {
		return Player{}, err
	}
	version, _ := player.Version()
	for player.Cursor != "" {
		page, err := c.Get(ctx, playerID, append(options, Cursor(player.Cursor))...)
		if err != nil {
			return Player{}, err
		}
		if pageVersion, _ := page.Version(); pageVersion != version {
			return Player{}, errRowChanged
		}
		player.Cells = append(player.Cells, page.Cells...)
		player.Cursor = page.Cursor
	}
	return player, nil
}

// UpdateValue is like [Client.Update], and returns the value of the decision that was committed.
func UpdateValue[T any](
	ctx context.Context, c *Client, playerIDs []string, decide func(players []Player, tx *Tx) (T, error),
) (T, error) {
	return UpdateSelectedValue(ctx, c, playerIDs, nil, decide)
}

// UpdateSelectedValue is like [Client.UpdateSelected], and returns the value of the decision that was committed.
func UpdateSelectedValue[T any](
	ctx context.Context, c *Client, playerIDs []string, selection []ReadOption,
	decide func(players []Player, tx *Tx) (T, error),
) (T, error) {
	var value, zero T
	err := c.UpdateSelected(ctx, playerIDs, selection, func(players []Player, tx *Tx) (err error) {
		value, err = decide(players, tx)
		return err
	})
	if err != nil {
		return zero, err
	}
	return value, nil
}
