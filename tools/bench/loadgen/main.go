// Command loadgen sends the same workloads to Galoo, PostgreSQL, Redis, Cassandra and Kafka. The benchmarks `stores`,
// `growth`, `timelines`, `sdks`, `breadth` and `soak` run it. Package workload describes the data and the mixes.
//
// Usage: loadgen [flags] load|history|run|caller|calls|export
//
//	load     creates the schema and writes the data set
//	history  writes only the histories of the active players, in batches that mix players
//	run      measures one workload and prints a JSON report; a wrong result makes it exit with 1
//	caller   measures -workload once for each line of standard input, like the programs in ../callers
//	calls    makes the calls that standard input describes; see package calls
//	export   writes events as NDJSON to standard output
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"runtime/debug"
	"strings"

	"galoo.example/loadgen/calls"
	"galoo.example/loadgen/drivers"
	"galoo.example/loadgen/store"
	"galoo.example/loadgen/workload"
)

var (
	system    = flag.String("system", "galoo", drivers.Systems)
	addresses = flag.String("addresses", "", "comma-separated HOST:PORT of the nodes, or URLs for galoo-sdk and postgres")
	payloads  = flag.String("payloads", "", "a file whose lines have an event type, a tab and a JSON object")
	players   = flag.Int("players", 1_000_000, "the number of players")
	active    = flag.Int("active", 20_000, "the number of players with a history of events")

	firstActive = flag.Int("first-active", 0, "the number of the first player with a history")
	fromPlayer  = flag.Int("from-player", 0, "load: add the players from this number on to an existing data set")

	events = flag.Int64("events", 0, "export: the number of events")
	fromMs = flag.Int64("from-ms", 0, "export: the time of the first event")
	toMs   = flag.Int64("to-ms", 0, "export: the time before which the events end")
)

func main() {
	flag.Parse()
	// The client shares the machine with the server, so it trades memory for fewer garbage collections.
	debug.SetGCPercent(400)
	if err := execute(context.Background(), flag.Arg(0)); err != nil {
		fmt.Fprintln(os.Stderr, "loadgen:", err)
		os.Exit(1)
	}
}

func execute(ctx context.Context, command string) error {
	if flag.NArg() != 1 {
		return errors.New("usage: loadgen [flags] load|history|run|caller|calls|export; -help lists the flags")
	}
	if command == "calls" {
		return calls.Serve(ctx, os.Stdin, os.Stdout)
	}
	text, err := os.ReadFile(*payloads)
	if err != nil {
		return fmt.Errorf("-payloads: %w", err)
	}
	dataset, err := workload.NewDataset(string(text), *players, *active)
	if err != nil {
		return err
	}
	dataset.FirstActive = *firstActive
	switch command {
	case "history":
		return writeHistories(ctx, dataset)
	case "load":
		return load(ctx, dataset)
	case "run":
		return run(ctx, dataset)
	case "caller":
		return caller(ctx, dataset)
	case "export":
		return dataset.Export(os.Stdout, *events, *fromMs, *toMs)
	}
	return fmt.Errorf("unknown command %q: use load, history, run, caller, calls or export", command)
}

func connect(ctx context.Context, clients int) (store.Store, error) {
	if *addresses == "" {
		return nil, errors.New("-addresses is required")
	}
	return drivers.Open(ctx, *system, strings.Split(*addresses, ","), clients)
}

func load(ctx context.Context, dataset *workload.Dataset) error {
	target, err := connect(ctx, workload.LoadClients)
	if err != nil {
		return err
	}
	defer target.Close()
	log, isLog := target.(store.Log)
	loader, isLoader := target.(store.Loader)
	if !isLog && !isLoader {
		return fmt.Errorf("%s cannot load the data set: use another -system for the same server", *system)
	}
	if isLog && *fromPlayer == 0 {
		if err := log.CreateSchema(ctx); err != nil {
			return err
		}
	}
	if isLoader {
		return dataset.Load(ctx, loader, *fromPlayer)
	}
	return nil
}

func writeHistories(ctx context.Context, dataset *workload.Dataset) error {
	target, err := connect(ctx, workload.LoadClients)
	if err != nil {
		return err
	}
	defer target.Close()
	mixer, isMixer := target.(store.Mixer)
	if !isMixer {
		return fmt.Errorf("%s does not support batches that mix players", *system)
	}
	return dataset.WriteHistories(ctx, mixer)
}
