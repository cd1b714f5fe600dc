package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"galoo.example/loadgen/measure"
	"galoo.example/loadgen/workload"
)

const (
	// A cluster that was paused or restarted may need elections before it serves every shard.
	readyRequests = 20
	readyLimit    = time.Minute
	// The shortest delay that Galoo returns for a player over its rate limit. The SDKs wait as long.
	hotRetryDelay = 100 * time.Millisecond
)

var (
	name         = flag.String("workload", "", "run: an operation or a mix")
	distribution = flag.String("distribution", "uniform", "run: uniform, zipfian, distinct or single")
	skip         = flag.Int("skip", 0, "run: the players that the distribution 'distinct' omits")
	clients      = flag.Int("clients", 64, "run: concurrent requests")
	rate         = flag.Float64("rate", 0, "run: requests per second of an open loop, or 0 for a closed loop")
	queueMax     = flag.Int("queue-max", 4096, "run: requests that may wait for a client before further ones are dropped")
	duration     = flag.Duration("duration", 5*time.Second, "run: the measured time")
	warmUp       = flag.Duration("warm-up", time.Second, "run: the time before the measurement")
	count        = flag.Int("count", 0, "run: send this many requests, one at a time, instead of running for a duration")
	hotClients   = flag.Int("hot-clients", 0, "run: concurrent requests of one hot player, on separate connections")
	hotRate      = flag.Float64("hot-rate", 0, "run: like -rate, for the hot player")
	serverPids   []int
)

func init() {
	flag.Func("pid", "run: a server process whose usage counts, with its descendants (repeatable)", func(text string) error {
		pid, err := strconv.Atoi(text)
		serverPids = append(serverPids, pid)
		return err
	})
}

type report struct {
	measure.Result
	measure.Usage
	Hot *measure.Result `json:"hot"`
}

// The first wrong result, also from the warm-up. Unlike a failed request, it invalidates the whole run.
var wrongResult atomic.Pointer[error]

// Opens connections for one stream. They stay open until the process exits.
func newStream(ctx context.Context, dataset *workload.Dataset, keys workload.Keys, clients int, rate float64) (measure.Stream, error) {
	stream := measure.Stream{Clients: clients, Rate: rate, QueueMax: *queueMax}
	target, err := connect(ctx, clients)
	if err != nil {
		return stream, err
	}
	operation, err := dataset.New(ctx, target, *name, keys)
	if err != nil {
		return stream, err
	}
	stream.Operation = func(ctx context.Context) error {
		err := operation(ctx)
		if errors.Is(err, workload.ErrWrong) {
			wrongResult.CompareAndSwap(nil, new(err))
		}
		return err
	}
	if *count > 0 {
		// Open the connections and prepare the statements, without touching the measured players.
		probe, err := dataset.New(ctx, target, *name, workload.Keys{Distribution: "single"})
		if err != nil {
			return stream, err
		}
		return stream, measure.Stream{Operation: probe}.AwaitReady(readyRequests, readyLimit)
	}
	return stream, stream.AwaitReady(readyRequests, readyLimit)
}

func run(ctx context.Context, dataset *workload.Dataset) error {
	if *clients < 1 || *duration <= 0 || *rate < 0 || *queueMax < 1 {
		return errors.New("-clients, -duration and -queue-max must be positive, and -rate must not be negative")
	}
	stream, err := newStream(ctx, dataset, workload.Keys{Distribution: *distribution, Skip: *skip}, *clients, *rate)
	if err != nil {
		return err
	}
	streams := []measure.Stream{stream}
	if *hotClients > 0 {
		hot, err := newStream(ctx, dataset, workload.Keys{Distribution: "single"}, *hotClients, *hotRate)
		if err != nil {
			return err
		}
		hot.RetryDelay = hotRetryDelay
		streams = append(streams, hot)
	}
	runtime.GC()
	var outcome report
	if *count > 0 {
		outcome.Usage, err = serverUsageDuring(func() { outcome.Result = stream.RunCount(*count) })
	} else {
		outcome, err = runWindow(streams)
	}
	if err != nil {
		return err
	}
	if wrong := wrongResult.Load(); wrong != nil {
		return fmt.Errorf("%s: %w", *name, *wrong)
	}
	return json.NewEncoder(os.Stdout).Encode(outcome)
}

func runWindow(streams []measure.Stream) (report, error) {
	start := time.Now().Add(*warmUp)
	window := measure.Window{Start: start, End: start.Add(*duration)}
	results, failures := make([]measure.Result, len(streams)), make([]error, len(streams))
	var running sync.WaitGroup
	for i, stream := range streams {
		running.Go(func() { results[i], failures[i] = stream.Run(window) })
	}
	time.Sleep(time.Until(window.Start))
	usage, err := serverUsageDuring(func() { time.Sleep(time.Until(window.End)) })
	running.Wait()
	outcome := report{Result: results[0], Usage: usage}
	if len(results) > 1 {
		outcome.Hot = &results[1]
	}
	return outcome, errors.Join(append(failures, err)...)
}

func serverUsageDuring(work func()) (measure.Usage, error) {
	before, errBefore := measure.ReadCounters(serverPids)
	work()
	after, errAfter := measure.ReadCounters(serverPids)
	return after.Since(before), errors.Join(errBefore, errAfter)
}
