// Reading leaderboards, and removing entries from them.

package galoo

import (
	"context"
	"net/url"
	"strconv"
	"time"
)

// Leaderboard reads a declared leaderboard. To submit a score, write the leaderboard's cell.
type Leaderboard struct {
	client       *Client
	name         string
	at           time.Time
	partition    string
	hasPartition bool
	maxStaleness time.Duration
	includes     includedWrite
}

// includedWrite identifies a write that a snapshot must contain. The zero value means none.
type includedWrite struct {
	playerID string
	version  Version
}

// Entry is a ranked player.
type Entry struct {
	Rank      int64 // Starts at 1.
	PlayerID  string
	Score     any // An int64 or a float64.
	Achieved  time.Time
	Partition string // Empty if the leaderboard has no partitions.
	Metadata  any    // The value of the leaderboard's metadata cell when the score counted, or nil.
}

// Standings is a part of a leaderboard at one instant.
type Standings struct {
	Entries                []Entry
	Total                  int64     // The number of ranked players.
	PeriodStart, PeriodEnd time.Time // Zero if the leaderboard has no periods.
	Cursor                 string    // Continues [Leaderboard.PageAfter]. Empty after the last page.
	Finalized              bool      // The period's end event is stored. False if the leaderboard has no end events.
}

// Leaderboard returns a handle that reads the leaderboard's current period.
func (c *Client) Leaderboard(name string) Leaderboard { return Leaderboard{client: c, name: name} }

// At returns a handle that reads the period that contains t.
func (l Leaderboard) At(t time.Time) Leaderboard { l.at = t; return l }

// Partition returns a handle for one partition. An integer partition is written in decimal.
func (l Leaderboard) Partition(partition string) Leaderboard {
	l.partition = partition
	l.hasPartition = true
	return l
}

// MaxStaleness returns a handle whose reads may share an earlier snapshot of up to this age, at most a minute. The age
// is rounded down to milliseconds. With the default of 0, each read takes a new snapshot.
func (l Leaderboard) MaxStaleness(age time.Duration) Leaderboard { l.maxStaleness = age; return l }

// Including returns a handle that, with [Leaderboard.MaxStaleness], accepts only a snapshot that contains the write to
// the player that returned the version. It replaces the write of an earlier call.
func (l Leaderboard) Including(playerID string, version Version) Leaderboard {
	l.includes = includedWrite{playerID, version}
	return l
}

// Top returns the best players, up to 1,000.
func (l Leaderboard) Top(ctx context.Context, limit int) (Standings, error) {
	return l.Page(ctx, 0, limit)
}

// Page returns the ranks from offset+1 to offset+limit.
func (l Leaderboard) Page(ctx context.Context, offset, limit int) (Standings, error) {
	return l.query(ctx, limit, object{"top": object{"limit": limit, "offset": offset}})
}

// PageAfter returns up to limit entries, at most 1,000, after [Standings.Cursor] of the previous page. An empty cursor
// starts with the first entry. Without [Leaderboard.Partition], the pages list one partition after another.
func (l Leaderboard) PageAfter(ctx context.Context, cursor string, limit int) (Standings, error) {
	page := object{"limit": limit}
	page.setNonZero("cursor", cursor)
	return l.query(ctx, limit, object{"page": page})
}

// Around returns a player and the neighbouring ranks. There are no entries if the player is unranked.
func (l Leaderboard) Around(ctx context.Context, playerID string, before, after int) (Standings, error) {
	around := object{"player_id": playerID, "before": before, "after": after}
	return l.query(ctx, before+1+after, object{"around": around})
}

// Among returns the entries of the listed players. Unranked players are omitted.
func (l Leaderboard) Among(ctx context.Context, playerIDs []string) (Standings, error) {
	return l.query(ctx, len(playerIDs), object{"among": playerIDs})
}

// Rank returns a player's entry, and whether the player is ranked.
func (l Leaderboard) Rank(ctx context.Context, playerID string) (entry Entry, ranked bool, err error) {
	standings, err := l.Around(ctx, playerID, 0, 0)
	if err != nil || len(standings.Entries) == 0 {
		return Entry{}, false, err
	}
	return standings.Entries[0], true, nil
}

// Remove deletes a player's entries from the handle's period and partition, or from all partitions if it has none. It
// returns their number, which may be too low if a retry follows an attempt that removed some. It is safe to repeat.
func (l Leaderboard) Remove(ctx context.Context, playerID string) (removed int64, err error) {
	return l.remove(ctx, object{"player_id": playerID})
}

// RemoveFromAllPeriods is like [Leaderboard.Remove], for all retained periods. It excludes [Leaderboard.At].
func (l Leaderboard) RemoveFromAllPeriods(ctx context.Context, playerID string) (removed int64, err error) {
	return l.remove(ctx, object{"player_id": playerID, "all_periods": true})
}

func (l Leaderboard) remove(ctx context.Context, request object) (removed int64, err error) {
	segment, err := pathSegment(l.name)
	if err != nil {
		return 0, err
	}
	l.addScope(request)
	type response struct{ Removed int64 }
	err = post(ctx, l.client, "/leaderboards/"+segment+"/remove", idempotentWrite, request, func(r *response) error {
		removed = r.Removed
		return nil
	})
	return removed, err
}

// addScope adds the handle's period and partition to a request.
func (l Leaderboard) addScope(request object) {
	request.setTime("at_ms", l.at)
	if l.hasPartition {
		request["partition"] = l.partition
	}
}

// query sends a request whose response has up to entriesMax entries.
func (l Leaderboard) query(ctx context.Context, entriesMax int, request object) (Standings, error) {
	l.addScope(request)
	// Older servers reject unknown fields, so an option is sent only if it is set.
	request.setNonZero("max_staleness_ms", l.maxStaleness.Milliseconds())
	if l.includes != (includedWrite{}) {
		version := strconv.FormatUint(uint64(l.includes.version), 10)
		request["includes"] = object{"player_id": l.includes.playerID, "version": version}
	}
	type response struct {
		Entries []struct {
			Rank       int64
			PlayerID   string `json:"player_id"`
			Score      wireValue
			AchievedMS *int64 `json:"achieved_ms"`
			Partition  string
			Metadata   wireValue
		}
		Total     int64
		StartMS   *int64 `json:"period_start_ms"`
		EndMS     *int64 `json:"period_end_ms"`
		Cursor    string `json:"next_cursor"`
		Finalized bool
	}
	var result Standings
	path := "/leaderboards/" + url.PathEscape(l.name) + "/query"
	err := post(ctx, l.client, path, effect{isPoint: entriesMax <= pointItemsMax}, request, func(r *response) error {
		result = Standings{
			Total: r.Total, PeriodStart: optionalTime(r.StartMS), PeriodEnd: optionalTime(r.EndMS),
			Cursor: r.Cursor, Finalized: r.Finalized,
		}
		for _, e := range r.Entries {
			result.Entries = append(result.Entries, Entry{
				Rank: e.Rank, PlayerID: e.PlayerID, Score: e.Score.value, Achieved: optionalTime(e.AchievedMS),
				Partition: e.Partition, Metadata: e.Metadata.value,
			})
		}
		return nil
	})
	return result, err
}
