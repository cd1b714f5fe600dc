package measure

import (
	"context"
	"errors"
	"os"
	"os/exec"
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

func TestCPUSecondsIncludesALiveChild(t *testing.T) {
	child := exec.Command("sh", "-c", "while :; do :; done")
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	defer child.Wait()
	defer child.Process.Kill()
	for deadline := time.Now().Add(30 * time.Second); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		total, err := CPUSeconds([]int{os.Getpid()})
		if err != nil {
			t.Fatal(err)
		}
		if total-ownTime(os.Getpid()).Seconds() > 0.02 {
			return
		}
	}
	t.Error("the child's time is missing")
}

func TestParseStat(t *testing.T) {
	got := parseStat("42 (a) b (c) S 7 42 42 0 -1 4194560 100 200 0 0 1000 200 30 4 20 0 1 0 5000")
	if got != (process{parent: 7, reapedTicks: 34}) {
		t.Errorf("%+v", got)
	}
}
