// Command driver runs the requests of the conformance suite through the SDK's public API. It reads one JSON request per
// line and writes one JSON response per line.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"galoo.example/galoo"
)

type object = map[string]any

type request struct {
	Op, Cursor, Leaderboard, Query, From, To      string
	Key                                           *string
	PlayerID                                      string   `json:"player_id"`
	PlayerIDs                                     []string `json:"player_ids"`
	EventType                                     string   `json:"event_type"`
	Count, Workers, Limit, Before, After          int
	Amount                                        int64
	Source, Sink                                  bool
	Events                                        []event
	Parameters                                    []tagged
	Name, Kind, Action, Family, Qualifier, Prefix string
	Reverse                                       bool
	Sources, Sinks, Families                      []string

	EventTypes  []string `json:"event_types"`
	Start       galoo.WatchStart
	RetentionMS int64 `json:"retention_ms"`

	Columns            []galoo.IndexColumn
	Unique, Descending bool
	IgnoreCase         bool   `json:"ignore_case"`
	IDPrefix           string `json:"id_prefix"`
	Equals             []tagged
	GT, GTE, LT, LTE   tagged

	Mode               galoo.LeaderboardMode
	Order              galoo.LeaderboardOrder
	Period             galoo.LeaderboardPeriod
	SeasonStartMS      *int64 `json:"season_start_ms"`
	SeasonLengthMS     int64  `json:"season_length_ms"`
	PartitionFamily    string `json:"partition_family"`
	PartitionQualifier string `json:"partition_qualifier"`
	MetadataFamily     string `json:"metadata_family"`
	MetadataQualifier  string `json:"metadata_qualifier"`
	Partition          *string
	AllPeriods         bool `json:"all_periods"`

	ReadFamilies  []string `json:"read_families"`
	WriteFamilies []string `json:"write_families"`
	AnonymousID   string   `json:"anonymous_id"`
	TTLMS         int64    `json:"ttl_ms"`
	DryRun        bool     `json:"dry_run"`

	Writes []struct {
		PlayerID                 string `json:"player_id"`
		Preconditions, Mutations []operation
		Events                   []event
	}
}

type event struct {
	PlayerID   string `json:"player_id"`
	Type       string `json:"event_type"`
	TimeMS     *int64 `json:"event_time_ms"`
	Properties object `json:"properties"`
	ID         string `json:"event_id,omitempty"`
}

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: driver GAME ADDR[,ADDR...]")
	}
	login := galoo.WithAPIKey(os.Getenv("GALOO_API_KEY"))
	if user := os.Getenv("GALOO_USER"); user != "" {
		login = galoo.WithUser(user, os.Getenv("GALOO_PASSWORD"))
	}
	ca := galoo.WithCAFile(os.Getenv("GALOO_CA_CERT"))
	game, err := galoo.Connect(strings.Split(os.Args[2], ","), os.Args[1], ca, login)
	if err != nil {
		log.Fatal(err)
	}
	in, out := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	in.UseNumber()
	for {
		var r request
		if err := in.Decode(&r); err == io.EOF {
			return
		} else if err != nil {
			log.Fatal(err)
		}
		result, err := run(context.Background(), game, r)
		response := object{"ok": result}
		if err != nil {
			response = object{"error": describe(err)}
		}
		if err := out.Encode(response); err != nil {
			log.Fatal(err)
		}
	}
}

func describe(err error) object {
	out := object{"code": galoo.CodeOf(err), "message": err.Error()}
	rejected, ok := errors.AsType[*galoo.RejectedError](err)
	if !ok {
		return out
	}
	if rejected.Write >= 0 {
		out["write"] = rejected.Write
	}
	if rejected.Index >= 0 {
		out["index"] = rejected.Index
	}
	if rejected.Found != nil {
		out["found"] = tagged{rejected.Found}
	}
	if rejected.Invariant != "" {
		out["invariant"] = rejected.Invariant
	}
	if rejected.UniqueIndex != "" {
		out["unique_index"] = rejected.UniqueIndex
	}
	return out
}

func run(ctx context.Context, game *galoo.Client, r request) (any, error) {
	switch r.Op {
	case "append":
		result, err := game.Append(ctx, convert(r.Events, event.native), r.writeOptions()...)
		return object{"stored": result.Stored, "duplicate": result.Duplicate}, err
	case "transact":
		return transact(ctx, game, r)
	case "alias":
		result, err := game.Alias(ctx, r.From, r.To)
		return object{"player_id": result.PlayerID, "created": result.Created, "pending": result.Pending}, err
	case "get":
		players, err := game.GetMany(ctx, r.PlayerIDs)
		return convert(players, cellMap), err
	case "read":
		return read(ctx, game, r)
	case "tally":
		return object{}, game.UpdateSelected(ctx, r.PlayerIDs, r.selection(), tally)
	case "transfer":
		return repeat(r, func() error {
			return game.Update(ctx, []string{r.From, r.To}, func(players []galoo.Player, tx *galoo.Tx) error {
				from, fromErr := players[0].Int("wallet", "gold")
				to, toErr := players[1].Int("wallet", "gold")
				tx.Player(r.From).Put("wallet", "gold", from-r.Amount)
				tx.Player(r.To).Put("wallet", "gold", to+r.Amount)
				return errors.Join(fromErr, toErr)
			})
		})
	case "increments":
		return repeat(r, func() error {
			tx := game.Transaction()
			for _, id := range r.PlayerIDs {
				tx.Player(id).Increment("stats", "n", 1)
			}
			_, err := tx.Commit(ctx)
			return err
		})
	case "cell_updates":
		return cellUpdates(ctx, game, r)
	case "buffer":
		buffer := game.Buffer(galoo.BufferOptions{})
		var err error
		for i := 0; i < r.Count && err == nil; i++ {
			id := r.PlayerIDs[i%len(r.PlayerIDs)]
			err = buffer.Add(ctx, galoo.Event{PlayerID: id, Type: r.EventType, Properties: object{"i": i}})
		}
		return object{}, errors.Join(err, buffer.Close(ctx))
	case "subscribe":
		return subscribe(ctx, game, r)
	case "watch":
		return watch(ctx, game, r)
	case "track_changes":
		return object{}, game.TrackChanges(ctx, r.Family, duration(r.RetentionMS))
	case "untrack_changes":
		return object{}, game.UntrackChanges(ctx, r.Family)
	case "scan":
		events := []event{}
		for e, err := range game.Scan(ctx, galoo.ScanOptions{PlayerID: r.PlayerID}) {
			if err != nil {
				return nil, err
			}
			events = append(events, fromStored(e))
		}
		return events, nil
	case "top":
		return entries(r.board(game).Top(ctx, r.Limit))
	case "around":
		return entries(r.board(game).Around(ctx, r.PlayerID, r.Before, r.After))
	case "among":
		return entries(r.board(game).Among(ctx, r.PlayerIDs))
	case "page":
		page, err := r.board(game).PageAfter(ctx, r.Cursor, r.Limit)
		return object{"entries": convert(page.Entries, fromEntry), "cursor": nullable(page.Cursor)}, err
	case "remove":
		return remove(ctx, game, r)
	case "query":
		return query(ctx, game, r)
	case "find":
		return find(ctx, game, r)
	case "declare_index", "declare_property_index", "declare_entity_kind", "declare_leaderboard":
		return object{}, declare(ctx, game, r)
	case "list":
		return list(ctx, game, r.Kind)
	case "drop":
		dropped, err := drop(ctx, game, r.Kind, r.Name)
		return object{"dropped": dropped}, err
	case "issue_token":
		token, err := game.IssueToken(ctx, r.PlayerID, galoo.TokenOptions{
			ReadFamilies: r.ReadFamilies, WriteFamilies: r.WriteFamilies, AnonymousID: r.AnonymousID,
			TTL: duration(r.TTLMS),
		})
		expiresMS := token.Expires.UnixMilli()
		return object{"token": token.Token, "expires_ms": expiresMS, "anonymous_id": nullable(token.AnonymousID)}, err
	case "revoke_tokens":
		return object{}, game.RevokeTokens(ctx, r.PlayerID)
	case "start_job":
		options := galoo.JobOptions{DryRun: r.DryRun, Sources: r.Sources}
		_, err := game.StartJob(ctx, r.Name, options, r.Query, untagAll(r.Parameters)...)
		return object{}, err
	case "job":
		return controlJob(ctx, game.Job(r.Name), r.Action)
	case "sql":
		table, err := game.SQL(ctx, r.Query, untagAll(r.Parameters)...)
		names := convert(table.Columns, func(c galoo.Column) string { return c.Name })
		return object{"columns": names, "rows": convert(table.Rows, tagAll)}, err
	}
	return nil, fmt.Errorf("unknown op %q", r.Op)
}

func (r request) writeOptions() []galoo.WriteOption {
	if r.Key == nil {
		return nil
	}
	return []galoo.WriteOption{galoo.Key(*r.Key)}
}

func (e event) native() galoo.Event {
	out := galoo.Event{PlayerID: e.PlayerID, Type: e.Type, Properties: e.Properties, ID: e.ID}
	if e.TimeMS != nil {
		out.Time = time.UnixMilli(*e.TimeMS)
	}
	return out
}

func fromStored(e galoo.StoredEvent) event {
	ms := e.Time.UnixMilli()
	keepFloats(e.Properties)
	return event{PlayerID: e.PlayerID, Type: e.Type, TimeMS: &ms, Properties: e.Properties}
}

// repeat runs a task r.Count times in total on r.Workers goroutines.
func repeat(r request, task func() error) (object, error) {
	var started, done atomic.Int64
	results := make(chan error)
	for range r.Workers {
		go func() {
			var err error
			for err == nil && started.Add(1) <= int64(r.Count) {
				if err = task(); err == nil {
					done.Add(1)
				}
			}
			results <- err
		}()
	}
	var err error
	for range r.Workers {
		err = errors.Join(err, <-results)
	}
	return object{"done": done.Load()}, err
}
