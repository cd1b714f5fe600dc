// Optimistic read-decide-commit transactions.

package galoo

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// Update reads the players at one instant, calls decide, and commits the writes that decide added to tx, provided that
// none of those players has changed. The players are in the order of their ids.
//
// After a conflict it starts again, so decide must have no side effects. When [WithUpdateAttempts] is reached, the
// error has [CodeAborted]. An error from decide is returned unchanged, and nothing is written.
//
// After an [*OutcomeUnknownError], read the state to find out whether the update was applied.
func (c *Client) Update(ctx context.Context, playerIDs []string, decide func(players []Player, tx *Tx) error) error {
	for attempt := range c.updateAttempts {
		if attempt > 0 && !sleep(ctx, backoff(attempt, 4*time.Millisecond, 500*time.Millisecond)) {
			return ctx.Err()
		}
		players, err := c.GetMany(ctx, playerIDs)
		if err != nil {
			return err
		}
		// The version checks come first, so that a stale read is reported as a conflict instead of as its consequence.
		tx := &Tx{client: c, managed: true}
		for _, player := range players {
			version, ok := player.Version()
			if !ok {
				return malformed(fmt.Errorf("player %q has no row version", player.ID))
			}
			tx.Player(player.ID).IfVersion("", "", version)
		}
		checks := len(tx.writes)
		if err := decide(players, tx); err != nil || len(tx.writes) == checks {
			return err
		}
		tx.managed = false
		_, err = tx.Commit(ctx)
		var rejected *RejectedError
		if !errors.As(err, &rejected) || rejected.Write < 0 {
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

// UpdateValue is like [Client.Update], and returns the value of the decision that was committed.
func UpdateValue[T any](
	ctx context.Context, c *Client, playerIDs []string, decide func(players []Player, tx *Tx) (T, error),
) (T, error) {
	var value, zero T
	err := c.Update(ctx, playerIDs, func(players []Player, tx *Tx) (err error) {
		value, err = decide(players, tx)
		return err
	})
	if err != nil {
		return zero, err
	}
	return value, nil
}
