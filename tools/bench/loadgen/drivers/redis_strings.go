package drivers

import (
	"context"
	"fmt"

	"github.com/redis/go-redis/v9"

	"galoo.example/loadgen/store"
)

// redisStrings stores each cell as a plain string, in Redis or through Galoo's Redis port. It has one connection per
// client.
type redisStrings struct{ client *redis.Client }

func openRedisStrings(address string, clients int) store.Cells {
	return redisStrings{RedisClient(address, clients)}
}

// The prefix separates the strings from the hashes of redisStore.
func stringKey(player string) string { return "cell:" + player }

func (r redisStrings) Close() { r.client.Close() }

// CreatePlayers stores only the cells.
func (r redisStrings) CreatePlayers(ctx context.Context, players []store.Player) error {
	pipeline := r.client.Pipeline()
	for _, p := range players {
		pipeline.Set(ctx, stringKey(p.ID), p.Cell, 0)
	}
	_, err := pipeline.Exec(ctx)
	if redis.HasErrorPrefix(err, "TRYAGAIN") {
		return fmt.Errorf("%w: %w", store.ErrRetry, err)
	}
	return err
}

func (r redisStrings) WriteCell(ctx context.Context, player, value string) error {
	return r.client.Set(ctx, stringKey(player), value, 0).Err()
}

func (r redisStrings) ReadCell(ctx context.Context, player string) (string, error) {
	return r.client.Get(ctx, stringKey(player)).Result()
}
