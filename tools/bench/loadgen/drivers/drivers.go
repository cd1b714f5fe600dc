// Package drivers implements the store interfaces with the usual Go client of each system.
package drivers

import (
	"context"
	"fmt"

	"galoo.example/loadgen/store"
)

// The name of the game, keyspace or topic.
const namespace = "bench"

// Systems lists the names that Open accepts.
const Systems = "galoo, galoo-sdk, postgres, redis, redis-strings, cassandra or kafka"

// Open connects to a system. `clients` is the number of concurrent callers, which sizes the connection pools.
func Open(ctx context.Context, system string, addresses []string, clients int) (store.Store, error) {
	switch system {
	case "galoo":
		return openGaloo(addresses)
	case "galoo-sdk":
		return openGalooSDK(addresses)
	case "postgres":
		return openPostgres(ctx, addresses[0], clients)
	case "redis":
		return openRedis(addresses[0], clients), nil
	case "redis-strings":
		return openRedisStrings(addresses[0], clients), nil
	case "cassandra":
		return openCassandra(addresses)
	case "kafka":
		return openKafka(addresses)
	}
	return nil, fmt.Errorf("unknown system %q: use %s", system, Systems)
}
