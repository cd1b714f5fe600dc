// Tests redsync with go-redis. A cluster is one instance, so each Redsync has a single pool.
//
// Usage: redsync ADDRESSES PREFIX
package main

import (
	"context"
	"errors"
	"log"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
)

const purchasesPerNode = 10

func must[T any](value T, err error) T {
	succeed(err)
	return value
}

func succeed(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func expect(condition bool, subject string) {
	if !condition {
		log.Panicf("expected %s", subject)
	}
}

func main() {
	ctx := context.Background()
	name := os.Args[2] + ":lock"
	gold := os.Args[2] + ":gold"
	var clients []*redis.Client
	for address := range strings.SplitSeq(os.Args[1], ",") {
		clients = append(clients, redis.NewClient(&redis.Options{Addr: address}))
	}
	mutex := func(node int, expiry time.Duration) *redsync.Mutex {
		return redsync.New(goredis.NewPool(clients[node])).NewMutex(name,
			redsync.WithExpiry(expiry), redsync.WithTries(6000), redsync.WithRetryDelay(20*time.Millisecond))
	}

	first := mutex(0, time.Minute)
	second := mutex(1, time.Minute)
	succeed(first.TryLock())
	var taken *redsync.ErrTaken
	expect(errors.As(second.TryLock(), &taken), "the lock to be taken")
	must(clients[2].Expire(ctx, name, 30*time.Second).Result())
	expect(must(first.Extend()) && must(clients[2].TTL(ctx, name).Result()) > 30*time.Second, "an extension")
	expect(must(first.Unlock()), "a release")

	// A holder whose lock expired can neither extend nor release that of its successor.
	expired := mutex(0, 2*time.Second)
	succeed(expired.Lock())
	succeed(second.Lock())
	isExtended, _ := expired.Extend()
	isReleased, err := expired.Unlock()
	expect(!isExtended && !isReleased && errors.As(err, &taken), "the expired lock to be taken")
	expect(must(second.Unlock()), "the successor to hold the lock")

	// Two holders at once would lose an update.
	must(clients[0].Set(ctx, gold, 0, 0).Result())
	var buyers sync.WaitGroup
	for node, client := range clients {
		buyers.Go(func() {
			for range purchasesPerNode {
				lock := mutex(node, time.Minute)
				succeed(lock.Lock())
				must(client.Set(ctx, gold, must(client.Get(ctx, gold).Int())+1, 0).Result())
				expect(must(lock.Unlock()), "a release")
			}
		})
	}
	buyers.Wait()
	expect(must(clients[0].Get(ctx, gold).Int()) == purchasesPerNode*len(clients), "every update under the lock")
}
