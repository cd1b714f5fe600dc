// Command porcupine checks histories of the register workload with Porcupine, independently of Galoo's own checker.
//
//	go run . HISTORY.jsonl...
//
// It prints "linearizable", "not-linearizable" or "undecided" and the path for each file. The exit status is 1 unless
// all histories are linearizable, and 2 if a file is invalid.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

const (
	// absent stands for a register without a value. The workload never writes it.
	absent int64 = math.MinInt64
	// keyTimeout limits the search of one register.
	keyTimeout = time.Minute
)

// operation is one line of a history.
type operation struct {
	F, Type       string
	Input, Output json.RawMessage
	Began         int64 `json:"began_ns"`
	Ended         int64 `json:"ended_ns"`
}

// access is a read, write or compare-and-set, with the value that it found unless its outcome is unknown.
type access struct {
	Key      uint64
	From, To int64
	f        string
	found    int64
	unknown  bool
}

var register = porcupine.Model{
	Init: func() any { return absent },
	Step: func(state, input, _ any) (bool, any) {
		value, a := state.(int64), input.(access)
		valid := a.f == "write" || a.unknown || a.found == value
		if a.f == "write" || a.f == "cas" && a.From == value {
			return valid, a.To
		}
		return valid, value
	},
}

// load returns the operations of each register, except those that had neither an effect nor a result.
func load(path string) (map[uint64][]porcupine.Operation, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	keys := map[uint64][]porcupine.Operation{}
	for decoder := json.NewDecoder(file); ; {
		var op operation
		if err := decoder.Decode(&op); err == io.EOF {
			break
		} else if err != nil {
			return nil, err
		}
		if op.Type == "fail" || !(op.F == "write" || op.F == "cas" || op.F == "read" && op.Type == "ok") {
			continue
		}
		// Decoding null leaves an integer unchanged.
		a := access{From: absent, f: op.F, found: absent, unknown: op.Type != "ok"}
		if err := json.Unmarshal(op.Input, &a); err != nil {
			return nil, err
		}
		if a.unknown {
			op.Ended = math.MaxInt64
		} else if err := json.Unmarshal(op.Output, &a.found); err != nil {
			return nil, err
		}
		keys[a.Key] = append(keys[a.Key], porcupine.Operation{Input: a, Call: op.Began, Return: op.Ended})
	}
	if len(keys) == 0 {
		return nil, errors.New("the history has no register operations")
	}
	return keys, nil
}

// check first assumes that unobserved writes with an unknown outcome never happened, because each one doubles the
// search. An order without them is also valid with them at its end. A negative verdict always uses all operations.
func check(operations []porcupine.Operation) porcupine.CheckResult {
	observed := map[int64]bool{}
	for _, op := range operations {
		observed[op.Input.(access).found] = true
	}
	reduced := slices.DeleteFunc(slices.Clone(operations), func(op porcupine.Operation) bool {
		a := op.Input.(access)
		return a.unknown && !observed[a.To]
	})
	if porcupine.CheckOperationsTimeout(register, reduced, keyTimeout) == porcupine.Ok {
		return porcupine.Ok
	}
	return porcupine.CheckOperationsTimeout(register, operations, keyTimeout)
}

func verdict(keys map[uint64][]porcupine.Operation) string {
	result := "linearizable"
	for _, operations := range keys {
		switch check(operations) {
		case porcupine.Illegal:
			return "not-linearizable"
		case porcupine.Unknown:
			result = "undecided"
		}
	}
	return result
}

func main() {
	if len(os.Args) < 2 {
		fmt.Fprintln(os.Stderr, "usage: porcupine HISTORY.jsonl...")
		os.Exit(2)
	}
	status := 0
	for _, path := range os.Args[1:] {
		keys, err := load(path)
		if err != nil {
			fmt.Fprintf(os.Stderr, "error: %s: %v\n", path, err)
			os.Exit(2)
		}
		result := verdict(keys)
		fmt.Println(result, path)
		if result != "linearizable" {
			status = 1
		}
	}
	os.Exit(status)
}
