// Package calls is the Go caller of the benchmark `breadth`. ../../callers/calls.py describes the requests and the
// responses.
package calls

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync/atomic"
	"time"

	sdk "galoo.example/galoo"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/redis/go-redis/v9"

	"galoo.example/loadgen/drivers"
	"galoo.example/loadgen/measure"
)

// The calls of an open loop that may wait for a client. Dropping any more fails the run.
const queueMax = 1 << 16

type request struct {
	Client, Game          string
	Addresses, Columns    []string
	Call                  json.RawMessage
	First, Count, Clients int
	Seconds, Rate         float64
}

// A call makes the call with the given number.
type call func(ctx context.Context, number int) (any, error)

// An argument returns a value for the call with the given number.
type argument func(number int) any

type columns [][]any

// Returns the column that a placeholder names, or else the template as a constant.
func (c columns) bind(template any) argument {
	if text, _ := template.(string); len(text) == 2 && strings.HasPrefix(text, "$") {
		values := c[text[1]-'1']
		return func(number int) any { return values[number%len(values)] }
	}
	constant := typed(template)
	return func(int) any { return constant }
}

// Converts decoded JSON to the types of the drivers. All numbers are integers, and all arrays are lists of players.
func typed(value any) any {
	switch value := value.(type) {
	case float64:
		return int64(value)
	case []any:
		players := make([]string, len(value))
		for i, player := range value {
			players[i] = player.(string)
		}
		return players
	case map[string]any:
		for key, member := range value {
			value[key] = typed(member)
		}
	}
	return value
}

// A cache has the columns and the clients, which last as long as the process.
type cache map[string]any

func cached[T any](c cache, key string, create func() (T, error)) (T, error) {
	if value, exists := c[key]; exists {
		return value.(T), nil
	}
	value, err := create()
	if err == nil {
		c[key] = value
	}
	return value, err
}

func readColumn(path string) (values []any, err error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	err = json.Unmarshal(text, &values)
	for i, value := range values {
		values[i] = typed(value)
	}
	return values, err
}

func (c cache) callOf(ctx context.Context, r request) (call, error) {
	var arguments columns
	for _, path := range r.Columns {
		values, err := cached(c, path, func() ([]any, error) { return readColumn(path) })
		if err != nil {
			return nil, err
		}
		arguments = append(arguments, values)
	}

	key := fmt.Sprint(r.Addresses, r.Clients)
	switch r.Client {
	case "sdk":
		game, err := cached(c, key, func() (*sdk.Client, error) { return sdk.Connect(r.Addresses, r.Game) })
		if err != nil {
			return nil, err
		}
		return sdkCall(game, r.Call, arguments)
	case "sql":
		open := func() (*pgxpool.Pool, error) { return drivers.PostgresPool(ctx, r.Addresses[0], r.Clients) }
		pool, err := cached(c, key, open)
		if err != nil {
			return nil, err
		}
		return sqlCall(pool, r.Call, arguments)
	case "redis":
		open := func() (*redis.Client, error) { return drivers.RedisClient(r.Addresses[0], r.Clients), nil }
		client, _ := cached(c, key, open)
		return redisCall(client, r.Call, arguments)
	}
	return nil, fmt.Errorf("unknown client %q", r.Client)
}

func (c cache) respond(ctx context.Context, r request) (map[string]any, error) {
	send, err := c.callOf(ctx, r)
	if err != nil {
		return nil, err
	}
	if r.Count == 0 {
		return timed(send, r)
	}
	results := make([]any, r.Count)
	for i := range results {
		result, err := send(ctx, r.First+i)
		if err != nil {
			return nil, err
		}
		results[i] = plain(result)
	}
	return map[string]any{"results": results}, nil
}

func timed(send call, r request) (map[string]any, error) {
	var started atomic.Int64
	operation := func(ctx context.Context) error {
		_, err := send(ctx, r.First+int(started.Add(1))-1)
		return err
	}
	stream := measure.Stream{Operation: operation, Clients: r.Clients, Rate: r.Rate, QueueMax: queueMax}
	start := time.Now()
	result, err := stream.Run(measure.Window{Start: start, End: start.Add(time.Duration(r.Seconds * 1e9))})
	if err != nil {
		return nil, err
	}
	// The result omits the calls that ended after the window, which can be all of them if they are slow.
	if result.Operations == 0 && result.Failed == 0 {
		result = stream.RunCount(1)
	}
	if result.Failed > 0 || result.Dropped > 0 {
		return nil, fmt.Errorf("%d calls were dropped and %d failed: %s", result.Dropped, result.Failed, result.FirstError)
	}
	return map[string]any{
		"calls": started.Load(), "per_second": result.PerSecond, "p50_ms": result.P50Ms, "p99_ms": result.P99Ms,
	}, nil
}

// Serve responds to each request of the input, until it ends.
func Serve(ctx context.Context, input io.Reader, output io.Writer) error {
	resources, requests := cache{}, json.NewDecoder(input)
	for {
		var r request
		if err := requests.Decode(&r); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		response, err := resources.respond(ctx, r)
		if err != nil {
			response = map[string]any{"error": err.Error()}
		}
		if err := json.NewEncoder(output).Encode(response); err != nil {
			return err
		}
	}
}
