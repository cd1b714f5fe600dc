package drivers

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"galoo.example/loadgen/store"
)

const postgresSchema = `
create table cells (player text primary key, value text not null) with (fillfactor = 80);
create table wallets (player text primary key, gold bigint not null check (gold >= 0)) with (fillfactor = 80);
create table scores (player text primary key, score bigint not null);
create index on scores (score);
create table events (player text not null, time_ms bigint not null, type text not null, properties json not null);
create index on events (player, time_ms);
`

// postgres has one connection per client. pgx prepares each statement once, and every operation is one round trip.
type postgres struct{ pool *pgxpool.Pool }

func openPostgres(ctx context.Context, url string, clients int) (store.Economy, error) {
	pool, err := PostgresPool(ctx, url, clients)
	if err != nil {
		return nil, err
	}
	return postgres{pool}, nil
}

// PostgresPool returns a pool with one open connection per client.
func PostgresPool(ctx context.Context, url string, clients int) (*pgxpool.Pool, error) {
	config, err := pgxpool.ParseConfig(url)
	if err != nil {
		return nil, err
	}
	config.MinConns, config.MaxConns = int32(clients), int32(clients)
	pool, err := pgxpool.NewWithConfig(ctx, config)
	if err != nil {
		return nil, err
	}
	// Open every connection now, so that no backend starts during a measurement.
	for range clients {
		connection, err := pool.Acquire(ctx)
		if err != nil {
			return nil, err
		}
		defer connection.Release()
	}
	return pool, nil
}

func (p postgres) Close() { p.pool.Close() }

func (p postgres) CreateSchema(ctx context.Context) error {
	_, err := p.pool.Exec(ctx, postgresSchema)
	return err
}

func (p postgres) Append(ctx context.Context, player string, events []store.Event) error {
	if len(events) == 1 {
		e := events[0]
		_, err := p.pool.Exec(ctx, "insert into events values ($1, $2, $3, $4)", player, e.TimeMs, e.Type, e.Properties)
		return err
	}
	times, types, properties := columns(events)
	const insert = "insert into events select $1, unnest($2::bigint[]), unnest($3::text[]), unnest($4::text[])::json"
	_, err := p.pool.Exec(ctx, insert, player, times, types, properties)
	return err
}

func (p postgres) AppendMixed(ctx context.Context, players []string, events []store.Event) error {
	times, types, properties := columns(events)
	const insert = "insert into events select unnest($1::text[]), unnest($2::bigint[]), unnest($3::text[]), unnest($4::text[])::json"
	_, err := p.pool.Exec(ctx, insert, players, times, types, properties)
	return err
}

func columns(events []store.Event) (times []int64, types, properties []string) {
	times, types, properties = make([]int64, len(events)), make([]string, len(events)), make([]string, len(events))
	for i, e := range events {
		times[i], types[i], properties[i] = e.TimeMs, e.Type, e.Properties
	}
	return times, types, properties
}

func (p postgres) CreatePlayers(ctx context.Context, players []store.Player) error {
	var batch pgx.Batch
	for _, player := range players {
		batch.Queue("insert into cells values ($1, $2)", player.ID, player.Cell)
		batch.Queue("insert into wallets values ($1, $2)", player.ID, player.Gold)
		batch.Queue("insert into scores values ($1, $2)", player.ID, player.Score)
	}
	return p.pool.SendBatch(ctx, &batch).Close()
}

func (p postgres) WriteCell(ctx context.Context, player, value string) error {
	const upsert = "insert into cells values ($1, $2) on conflict (player) do update set value = excluded.value"
	_, err := p.pool.Exec(ctx, upsert, player, value)
	return err
}

func (p postgres) ReadCell(ctx context.Context, player string) (value string, err error) {
	err = p.pool.QueryRow(ctx, "select value from cells where player = $1", player).Scan(&value)
	return value, err
}

func (p postgres) ReadRow(ctx context.Context, player string) (string, error) {
	return p.ReadCell(ctx, player)
}

func (p postgres) events(ctx context.Context, condition string, arguments ...any) ([]store.Event, error) {
	rows, err := p.pool.Query(ctx, "select time_ms, type, properties from events where player = $1 "+condition, arguments...)
	if err != nil {
		return nil, err
	}
	var events []store.Event
	var e store.Event
	_, err = pgx.ForEachRow(rows, []any{&e.TimeMs, &e.Type, &e.Properties}, func() error {
		events = append(events, e)
		return nil
	})
	return events, err
}

func (p postgres) Newest(ctx context.Context, player string, limit int) ([]store.Event, error) {
	// With a parameter as the limit, PostgreSQL may plan every execution again.
	return p.events(ctx, fmt.Sprintf("order by time_ms desc limit %d", limit), player)
}

func (p postgres) Range(ctx context.Context, player string, fromMs, toMs int64) ([]store.Event, error) {
	return p.events(ctx, "and time_ms >= $2 and time_ms < $3 order by time_ms", player, fromMs, toMs)
}

// Trade sends both updates as one pipelined transaction, in key order to avoid deadlocks.
func (p postgres) Trade(ctx context.Context, payer, payee string, gold int64) error {
	if payee < payer {
		payer, payee, gold = payee, payer, -gold
	}
	const update = "update wallets set gold = gold + $2 where player = $1 returning gold"
	found := func(row pgx.Row) error { return row.Scan(new(int64)) }
	var batch pgx.Batch
	batch.Queue(update, payer, -gold).QueryRow(found)
	batch.Queue(update, payee, gold).QueryRow(found)
	return p.pool.SendBatch(ctx, &batch).Close()
}

func (p postgres) WriteScore(ctx context.Context, player string, score int64) error {
	tag, err := p.pool.Exec(ctx, "update scores set score = $2 where player = $1", player, score)
	if err == nil && tag.RowsAffected() != 1 {
		return fmt.Errorf("player %s has no score", player)
	}
	return err
}

// Rank counts the higher scores, because PostgreSQL has no order-statistics index.
func (p postgres) Rank(ctx context.Context, player string) (rank int64, err error) {
	const query = "select (select count(*) + 1 from scores where score > own.score) from scores own where player = $1"
	err = p.pool.QueryRow(ctx, query, player).Scan(&rank)
	return rank, err
}
