package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strconv"
	"time"

	"galoo.example/loadgen/measure"
	"galoo.example/loadgen/workload"
)

// Serves as the Go caller of the benchmark `sdks`, whose script describes the input and the output.
func caller(ctx context.Context, dataset *workload.Dataset) error {
	stream, err := newStream(ctx, dataset, workload.Keys{Distribution: "uniform"}, *clients, 0)
	if err != nil {
		return err
	}
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		seconds, err := strconv.ParseFloat(lines.Text(), 64)
		if err != nil {
			return err
		}
		start := time.Now()
		result, err := stream.Run(measure.Window{Start: start, End: start.Add(time.Duration(seconds * 1e9))})
		if err != nil {
			return err
		}
		if result.Failed > 0 {
			return fmt.Errorf("%d calls failed, first with: %s", result.Failed, result.FirstError)
		}
		report := map[string]any{"calls": result.Operations, "p50_ms": result.P50Ms, "p99_ms": result.P99Ms}
		if err := json.NewEncoder(os.Stdout).Encode(report); err != nil {
			return err
		}
	}
	return lines.Err()
}
