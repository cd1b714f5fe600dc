package galoo_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"galoo.example/galoo"
)

var ctx = context.Background()

func connect() *galoo.Client {
	game, err := galoo.Connect([]string{"http://127.0.0.1:7480"}, "arena")
	if err != nil {
		log.Fatal(err)
	}
	return game
}

// A trade changes both players or neither.
func Example() {
	tx := connect().Transaction()
	tx.Player("ann").Increment("items", "sword", -1, galoo.Floor(0)).Increment("wallet", "gold", 50)
	tx.Player("bob").Increment("items", "sword", 1).Increment("wallet", "gold", -50, galoo.Floor(0))
	_, err := tx.Commit(ctx, galoo.Key("trade-17"))

	if rejected, ok := errors.AsType[*galoo.RejectedError](err); ok {
		fmt.Println("no trade:", rejected.Message)
	} else if err != nil {
		log.Fatal(err)
	}
}

// A purchase destroys gold and creates an item, exactly once per order.
func ExampleTx_Commit() {
	tx := connect().Transaction().SourceOf("items").SinkOf("gold")
	tx.Player("ann").Increment("wallet", "gold", -30, galoo.Floor(0)).Increment("items", "shield", 1).
		Event("purchase", map[string]any{"item": "shield"})
	if _, err := tx.Commit(ctx, galoo.Key("order-42")); err != nil {
		log.Fatal(err)
	}
}

func ExampleClient_Update() {
	err := connect().Update(ctx, []string{"ann"}, func(players []galoo.Player, tx *galoo.Tx) error {
		xp, err := players[0].Int("stats", "xp")
		tx.Player("ann").Put("stats", "level", 1+xp/1000)
		return err
	})
	if err != nil {
		log.Fatal(err)
	}
}

// The function sees only the family "mail", however large the row is.
func ExampleClient_UpdateSelected() {
	oldest := []galoo.ReadOption{galoo.Family("mail"), galoo.Limit(10)}
	err := connect().UpdateSelected(ctx, []string{"ann"}, oldest, func(players []galoo.Player, tx *galoo.Tx) error {
		for _, mail := range players[0].Cells {
			tx.Player("ann").Delete("mail", mail.Qualifier).Put("archive", mail.Qualifier, mail.Value)
		}
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}
}

func ExampleIndex_Find() {
	game := connect()
	_, err := game.DeclareIndex(ctx, "names", galoo.IndexDefinition{
		Columns: []galoo.IndexColumn{{Family: "account", Qualifier: "name"}}, Unique: true, IgnoreCase: true,
	})
	if err != nil {
		log.Fatal(err)
	}
	entry, found, err := game.Index("names").Find(ctx, "Ann")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(found, entry.Player.ID)
}

// An index on the item and the price lists the swords for up to 100 gold, cheapest first.
func ExampleIndex_Query() {
	offers := connect().Index("offers")
	query := galoo.IndexQuery{Equals: []any{"sword"}, LessOrEqual: 100}
	for {
		page, err := offers.Query(ctx, query)
		if err != nil {
			log.Fatal(err)
		}
		for _, entry := range page.Entries {
			fmt.Println(entry.Player.ID, entry.Qualifier)
		}
		if query.Cursor = page.Cursor; query.Cursor == "" {
			break
		}
	}
}

func ExampleClient_Watch() {
	game := connect()
	if err := game.TrackChanges(ctx, "mail", 24*time.Hour); err != nil {
		log.Fatal(err)
	}
	watch, err := game.Watch(ctx, galoo.WatchOptions{PlayerIDs: []string{"ann"}, Start: galoo.StartSnapshot})
	if err != nil {
		log.Fatal(err)
	}
	defer watch.Close()
	for batch, err := range watch.Batches() {
		if err != nil {
			log.Fatal(err)
		}
		for _, change := range batch.Changes {
			fmt.Println(change.Kind, change.Qualifier, change.NewValue)
		}
	}
}

// Each player gets the gold once, however often the program runs.
func ExampleClient_StartJob() {
	const refund = "UPDATE players SET gold = gold + $1 WHERE level >= 10"
	job, err := connect().StartJob(ctx, "refund-7", galoo.JobOptions{Sources: []string{"gold"}}, refund, 100)
	if err != nil {
		log.Fatal(err)
	}
	status, err := job.Wait(ctx)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(status.Changed, "players were refunded")
}

func ExampleClient_IssueToken() {
	token, err := connect().IssueToken(ctx, "ann", galoo.TokenOptions{WriteFamilies: []string{"settings"}})
	if err != nil {
		log.Fatal(err)
	}

	// The game client receives token.Token from the backend.
	client, err := galoo.Connect([]string{"http://127.0.0.1:7480"}, "arena", galoo.WithAPIKey(token.Token))
	if err != nil {
		log.Fatal(err)
	}
	tx := client.Transaction()
	tx.Player("ann").Put("settings", "volume", 3)
	if _, err := tx.Commit(ctx); err != nil {
		log.Fatal(err)
	}
}

func ExampleClient_Buffer() {
	buffer := connect().Buffer(galoo.BufferOptions{})
	err := buffer.Add(ctx, galoo.Event{PlayerID: "ann", Type: "login"})
	if err := errors.Join(err, buffer.Close(ctx)); err != nil {
		log.Fatal(err)
	}
}

func ExampleClient_Scan() {
	for event, err := range connect().Scan(ctx, galoo.ScanOptions{PlayerID: "ann"}) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(event.Time, event.Type)
	}
}

func ExampleClient_Subscribe() {
	subscription, err := connect().Subscribe(ctx, galoo.SubscribeOptions{FromStart: true})
	if err != nil {
		log.Fatal(err)
	}
	defer subscription.Close()
	for batch, err := range subscription.Batches() {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(len(batch.Events), "events; resume at", batch.Cursor)
	}
}

func ExampleLeaderboard_Rank() {
	entry, ranked, err := connect().Leaderboard("weekly").Rank(ctx, "ann")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(ranked, entry.Rank, entry.Score)
}

// The rank may be five seconds old, but it reflects the player's own new score.
func ExampleLeaderboard_Including() {
	game := connect()
	tx := game.Transaction()
	tx.Player("ann").Put("scores", "weekly", 120)
	committed, err := tx.Commit(ctx)
	if err != nil {
		log.Fatal(err)
	}
	weekly := game.Leaderboard("weekly").MaxStaleness(5 * time.Second)
	entry, ranked, err := weekly.Including("ann", committed.Version).Rank(ctx, "ann")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(ranked, entry.Rank)
}

func ExampleClient_SQL() {
	table, err := connect().SQL(ctx, "SELECT count(*) FROM events WHERE event_type = $1", "login")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(table.Rows[0][0])
}
