// Package store defines the operations that the load generator needs from a database.
package store

import (
	"context"
	"errors"
)

// ErrRetry marks a failed write that is safe to repeat, because it was not applied or is idempotent.
var ErrRetry = errors.New("retryable")

// Event is one action of a player.
type Event struct {
	// ID distinguishes events of the same millisecond in stores that overwrite equal keys. Reads do not return it.
	ID     int64
	TimeMs int64
	Type   string
	// Properties is a JSON object.
	Properties string
}

// Player is the initial state of a player.
type Player struct {
	ID    string
	Cell  string
	Gold  int64
	Score int64
}

// Store is the interface that every driver implements. The methods of all interfaces are safe for concurrent use.
type Store interface {
	Close()
}

// Log is a system that stores events.
type Log interface {
	Store
	// CreateSchema creates the tables or topics in an empty system.
	CreateSchema(ctx context.Context) error
	// Append stores events of one player, and returns once the system has acknowledged all of them.
	Append(ctx context.Context, player string, events []Event) error
}

// Cells is a system that stores one cell for each player.
type Cells interface {
	Store
	// WriteCell creates or replaces the player's cell.
	WriteCell(ctx context.Context, player, value string) error
	// ReadCell fails if the player has no cell.
	ReadCell(ctx context.Context, player string) (string, error)
}

// Rows is a system that can also read a player without naming a cell.
type Rows interface {
	Cells
	// ReadRow returns the player's cell. It may fail if the player has any other state.
	ReadRow(ctx context.Context, player string) (string, error)
}

// Loader is a system that can create the players of the data set.
type Loader interface {
	// CreatePlayers stores as much of each player's state as the driver supports.
	CreatePlayers(ctx context.Context, players []Player) error
}

// Database is a system that stores events and state, and reads both by player.
type Database interface {
	Log
	Cells
	Loader
	// Newest returns up to limit events, newest first.
	Newest(ctx context.Context, player string, limit int) ([]Event, error)
	// Range returns the events in [fromMs, toMs), oldest first.
	Range(ctx context.Context, player string, fromMs, toMs int64) ([]Event, error)
}

// Mixer is a database that stores events of different players with one request, as a game server sends them.
type Mixer interface {
	Database
	// AppendMixed stores events[i] for players[i]. A failure may leave some of them stored, so it is never retryable.
	AppendMixed(ctx context.Context, players []string, events []Event) error
}

// Economy is a database that also has transactions and a leaderboard.
type Economy interface {
	Database
	// Trade moves gold between two different players atomically. It fails if the payer has too little.
	Trade(ctx context.Context, payer, payee string, gold int64) error
	// WriteScore replaces the score of an existing player, also with a lower one.
	WriteScore(ctx context.Context, player string, score int64) error
	// Rank returns the player's rank. The highest score has rank 1.
	Rank(ctx context.Context, player string) (int64, error)
}
