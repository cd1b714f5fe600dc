// Reading leaderboards.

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
	Rank     int64 // Starts at 1.
	PlayerID string
	Score    any // An int64 or a float64.
	Achieved time.Time
}

// Standings is a part of a leaderboard at one instant.
type Standings struct {
	Entries                []Entry
	Total                  int64     // The number of ranked players.
	PeriodStart, PeriodEnd time.Time // Zero if the leaderboard has no periods.
}

// Leaderboard returns a handle that reads the leaderboard's current period.
func (c *Client) Leaderboard(name string) Leaderboard { return Leaderboard{client: c, name: name} }

// At returns a handle that reads the period that contains t.
func (l Leaderboard) At(t time.Time) Leaderboard { l.at = t; return l }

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
	return l.query(ctx, object{"top": object{"limit": limit, "offset": offset}})
}

// Around returns a player and the neighbouring ranks. There are no entries if the player is unranked.
func (l Leaderboard) Around(ctx context.Context, playerID string, before, after int) (Standings, error) {
	return l.query(ctx, object{"around": object{"player_id": playerID, "before": before, "after": after}})
}

// Among returns the entries of the listed players. Unranked players are omitted.
func (l Leaderboard) Among(ctx context.Context, playerIDs []string) (Standings, error) {
	return l.query(ctx, object{"among": playerIDs})
}

// Rank returns a player's entry, and whether the player is ranked.
func (l Leaderboard) Rank(ctx context.Context, playerID string) (entry Entry, ranked bool, err error) {
	standings, err := l.Around(ctx, playerID, 0, 0)
	if err != nil || len(standings.Entries) == 0 {
		return Entry{}, false, err
	}
	return standings.Entries[0], true, nil
}

func (l Leaderboard) query(ctx context.Context, request object) (Standings, error) {
	request.setTime("at_ms", l.at)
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
		}
		Total   int64
		StartMS *int64 `json:"period_start_ms"`
		EndMS   *int64 `json:"period_end_ms"`
	}
	var result Standings
	path := "/leaderboards/" + url.PathEscape(l.name) + "/query"
	err := post(ctx, l.client, path, effect{}, request, func(r *response) error {
		result = Standings{Total: r.Total, PeriodStart: optionalTime(r.StartMS), PeriodEnd: optionalTime(r.EndMS)}
		for _, e := range r.Entries {
			result.Entries = append(result.Entries, Entry{e.Rank, e.PlayerID, e.Score.value, optionalTime(e.AchievedMS)})
		}
		return nil
	})
	return result, err
}
