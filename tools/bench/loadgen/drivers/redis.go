package drivers

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/redis/go-redis/v9"

	"galoo.example/loadgen/store"
)

var tradeScript = redis.NewScript(`
if tonumber(redis.call('HGET', KEYS[1], 'gold')) < tonumber(ARGV[1]) then return redis.error_reply('too little gold') end
redis.call('HINCRBY', KEYS[1], 'gold', -ARGV[1])
return redis.call('HINCRBY', KEYS[2], 'gold', ARGV[1])
`)

// redisStore has one connection per client. A player's state is a hash, and the leaderboard is a sorted set. A player's
// events are a sorted set by event time, because a stream rejects events that arrive out of order.
type redisStore struct{ client *redis.Client }

// RedisClient returns a client with one connection per caller, which does not retry.
func RedisClient(address string, clients int) *redis.Client {
	options := &redis.Options{Addr: address, PoolSize: clients, MaxRetries: -1, ReadTimeout: -1, ContextTimeoutEnabled: true}
	return redis.NewClient(options)
}

func openRedis(address string, clients int) store.Economy {
	return redisStore{RedisClient(address, clients)}
}

func (r redisStore) Close() { r.client.Close() }

func (r redisStore) CreateSchema(context.Context) error { return nil }

func (r redisStore) Append(ctx context.Context, player string, events []store.Event) error {
	members := make([]redis.Z, len(events))
	for i, e := range events {
		members[i] = redis.Z{Score: float64(e.TimeMs), Member: strconv.FormatInt(e.ID, 36) + "\t" + e.Type + "\t" + e.Properties}
	}
	added, err := r.client.ZAdd(ctx, "events:"+player, members...).Result()
	if err == nil && int(added) != len(events) {
		return fmt.Errorf("ZADD stored %d of %d events", added, len(events))
	}
	return err
}

func (r redisStore) CreatePlayers(ctx context.Context, players []store.Player) error {
	pipeline := r.client.Pipeline()
	for _, p := range players {
		pipeline.HSet(ctx, p.ID, "cell", p.Cell, "gold", p.Gold)
		pipeline.ZAdd(ctx, "scores", redis.Z{Score: float64(p.Score), Member: p.ID})
	}
	_, err := pipeline.Exec(ctx)
	return err
}

func (r redisStore) WriteCell(ctx context.Context, player, value string) error {
	return r.client.HSet(ctx, player, "cell", value).Err()
}

func (r redisStore) ReadCell(ctx context.Context, player string) (string, error) {
	return r.client.HGet(ctx, player, "cell").Result()
}

func decodeMembers(members []redis.Z, err error) ([]store.Event, error) {
	events := make([]store.Event, len(members))
	for i, member := range members {
		_, content, _ := strings.Cut(member.Member.(string), "\t")
		events[i].TimeMs = int64(member.Score)
		events[i].Type, events[i].Properties, _ = strings.Cut(content, "\t")
	}
	return events, err
}

func (r redisStore) Newest(ctx context.Context, player string, limit int) ([]store.Event, error) {
	return decodeMembers(r.client.ZRevRangeWithScores(ctx, "events:"+player, 0, int64(limit-1)).Result())
}

func (r redisStore) Range(ctx context.Context, player string, fromMs, toMs int64) ([]store.Event, error) {
	bounds := &redis.ZRangeBy{Min: strconv.FormatInt(fromMs, 10), Max: "(" + strconv.FormatInt(toMs, 10)}
	return decodeMembers(r.client.ZRangeByScoreWithScores(ctx, "events:"+player, bounds).Result())
}

func (r redisStore) Trade(ctx context.Context, payer, payee string, gold int64) error {
	return tradeScript.Run(ctx, r.client, []string{payer, payee}, gold).Err()
}

func (r redisStore) WriteScore(ctx context.Context, player string, score int64) error {
	return r.client.ZAdd(ctx, "scores", redis.Z{Score: float64(score), Member: player}).Err()
}

func (r redisStore) Rank(ctx context.Context, player string) (int64, error) {
	rank, err := r.client.ZRevRank(ctx, "scores", player).Result()
	return rank + 1, err
}
