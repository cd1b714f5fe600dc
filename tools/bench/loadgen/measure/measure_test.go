package measure

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"strconv"
	"sync/atomic"
	"testing"
	"time"
)

func windowFromNow(length time.Duration) Window {
	now := time.Now()
	return Window{now, now.Add(length)}
}

func TestErrorsAreNotOperations(t *testing.T) {
	var calls atomic.Int64
	stream := Stream{Operation: func(context.Context) error {
		if calls.Add(1)%4 == 0 {
			return errors.New("rejected")
		}
		return nil
	}}
	if result := stream.RunCount(100); result.Operations != 75 || result.Failed != 25 || result.FirstError != "rejected" {
		t.Errorf("%+v", result)
	}
}

func TestClosedLoopReportsAFailureAfterTheWindow(t *testing.T) {
	window := windowFromNow(300 * time.Millisecond)
	stream := Stream{Clients: 1, Operation: func(context.Context) error {
		time.Sleep(time.Until(window.End) + time.Millisecond)
		return errors.New("timed out")
	}}
	if result, _ := stream.Run(window); result.Operations != 0 || result.Failed != 1 {
		t.Errorf("%+v", result)
	}
}

// The server stalls until after the window and then responds at once.
func TestOpenLoopCountsAStallAgainstWaitingRequests(t *testing.T) {
	window := windowFromNow(300 * time.Millisecond)
	stream := Stream{Clients: 1, Rate: 1000, QueueMax: 10, Operation: func(context.Context) error {
		time.Sleep(time.Until(window.End.Add(100 * time.Millisecond)))
		return nil
	}}
	result, err := stream.Run(window)
	if err != nil || result.P50Ms < 100 || result.Operations < 10 || result.Dropped == 0 || result.Operations+result.Dropped > 300 {
		t.Errorf("%+v, %v", result, err)
	}
}

func TestCPUTimeIncludesALiveChild(t *testing.T) {
	child := exec.Command("sh", "-c", "while :; do :; done")
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	defer child.Wait()
	defer child.Process.Kill()
	for deadline := time.Now().Add(30 * time.Second); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		counters, err := ReadCounters([]int{os.Getpid()})
		if err != nil {
			t.Fatal(err)
		}
		if counters.cpu-ownTime(os.Getpid()) > 20*time.Millisecond {
			return
		}
	}
	t.Error("the child's time is missing")
}

func TestSwitchesIncludeEveryThreadAndALiveChild(t *testing.T) {
	child := exec.Command("sleep", "60")
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	defer child.Wait()
	defer child.Process.Kill()
	for deadline := time.Now().Add(30 * time.Second); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		counters, err := ReadCounters([]int{os.Getpid()})
		if err != nil {
			t.Fatal(err)
		}
		// A Go program has several threads.
		if counters.switchesByThread[strconv.Itoa(child.Process.Pid)] > 0 && len(counters.switchesByThread) > 2 {
			return
		}
	}
	t.Error("the switches of the child or of a thread are missing")
}

func TestAnExitedThreadDoesNotReduceTheSwitches(t *testing.T) {
	before := Counters{switchesByThread: map[string]int64{"exited": 1000, "running": 10}}
	after := Counters{switchesByThread: map[string]int64{"running": 15, "new": 2}}
	if usage := after.Since(before); usage.VoluntarySwitches != 7 {
		t.Errorf("%+v", usage)
	}
}

func TestParseVoluntarySwitches(t *testing.T) {
	if got := parseVoluntarySwitches("Name:\ta\nvoluntary_ctxt_switches:\t12\nnonvoluntary_ctxt_switches:\t34\n"); got != 12 {
		t.Error(got)
	}
}

func TestParseStat(t *testing.T) {
	got := parseStat("42 (a) b (c) S 7 42 42 0 -1 4194560 100 200 0 0 1000 200 30 4 20 0 1 0 5000")
	if got != (process{parent: 7, reapedTicks: 34}) {
		t.Errorf("%+v", got)
	}
}
