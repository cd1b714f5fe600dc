package drivers

import (
	"context"
	"fmt"
	"time"

	gocql "github.com/apache/cassandra-gocql-driver/v2"

	"galoo.example/loadgen/store"
)

var cassandraSchema = []string{
	"create keyspace bench with replication = {'class': 'NetworkTopologyStrategy', 'replication_factor': 3}",
	"create table bench.cells (player text primary key, value text)",
	`create table bench.events (player text, time_ms bigint, id bigint, type text, properties text,
		primary key (player, time_ms, id)) with clustering order by (time_ms desc, id desc)`,
}

// cassandra uses prepared statements at QUORUM. Every node is a replica of every row, so it uses the nodes in turn. It
// is not an Economy: Cassandra 5 has no transactions across partitions, and no ranks.
type cassandra struct{ session *gocql.Session }

func openCassandra(addresses []string) (store.Database, error) {
	cluster := gocql.NewCluster(addresses...)
	cluster.Consistency = gocql.Quorum
	cluster.ProtoVersion = 4
	cluster.Timeout, cluster.ConnectTimeout = time.Minute, time.Minute
	// By default, gocql delays each request by up to 200 microseconds to combine writes to the socket.
	cluster.WriteCoalesceWaitTime = 0
	session, err := cluster.CreateSession()
	return cassandra{session}, err
}

func (c cassandra) Close() { c.session.Close() }

func (c cassandra) CreateSchema(ctx context.Context) error {
	for _, statement := range cassandraSchema {
		if err := c.session.Query(statement).ExecContext(ctx); err != nil {
			return err
		}
	}
	return c.session.AwaitSchemaAgreement(ctx)
}

// Every write is an idempotent upsert.
func markIdempotent(err error) error {
	if err != nil {
		return fmt.Errorf("%w: %w", store.ErrRetry, err)
	}
	return nil
}

// Append sends several events as an unlogged batch, which is a single mutation because it has one partition.
func (c cassandra) Append(ctx context.Context, player string, events []store.Event) error {
	const insert = "insert into bench.events (player, time_ms, id, type, properties) values (?, ?, ?, ?, ?)"
	if len(events) == 1 {
		e := events[0]
		return markIdempotent(c.session.Query(insert, player, e.TimeMs, e.ID, e.Type, e.Properties).ExecContext(ctx))
	}
	batch := c.session.Batch(gocql.UnloggedBatch)
	for _, e := range events {
		batch.Query(insert, player, e.TimeMs, e.ID, e.Type, e.Properties)
	}
	return markIdempotent(batch.ExecContext(ctx))
}

func (c cassandra) CreatePlayers(ctx context.Context, players []store.Player) error {
	for _, p := range players {
		if err := c.WriteCell(ctx, p.ID, p.Cell); err != nil {
			return err
		}
	}
	return nil
}

func (c cassandra) WriteCell(ctx context.Context, player, value string) error {
	const insert = "insert into bench.cells (player, value) values (?, ?)"
	return markIdempotent(c.session.Query(insert, player, value).ExecContext(ctx))
}

func (c cassandra) ReadCell(ctx context.Context, player string) (value string, err error) {
	err = c.session.Query("select value from bench.cells where player = ?", player).ScanContext(ctx, &value)
	return value, err
}

func (c cassandra) events(ctx context.Context, condition string, arguments ...any) ([]store.Event, error) {
	query := "select time_ms, type, properties from bench.events where player = ? " + condition
	rows := c.session.Query(query, arguments...).IterContext(ctx)
	var events []store.Event
	var e store.Event
	for rows.Scan(&e.TimeMs, &e.Type, &e.Properties) {
		events = append(events, e)
	}
	return events, rows.Close()
}

func (c cassandra) Newest(ctx context.Context, player string, limit int) ([]store.Event, error) {
	return c.events(ctx, "limit ?", player, limit)
}

func (c cassandra) Range(ctx context.Context, player string, fromMs, toMs int64) ([]store.Event, error) {
	return c.events(ctx, "and time_ms >= ? and time_ms < ? order by time_ms asc", player, fromMs, toMs)
}
