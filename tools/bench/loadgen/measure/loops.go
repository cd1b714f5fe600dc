// Package measure runs an operation in a closed or an open loop, and records its rate, its latency and the resources
// that the server used. It needs Linux.
package measure

import (
	"context"
	"sync"
	"time"
)

const (
	requestTimeout = 30 * time.Second
	// A closed-loop client pauses after an error, so that quick rejections do not turn it into a busy loop.
	errorPause = 5 * time.Millisecond
)

// Window is the measured period. The loops start at once, so the time before Start is their warm-up.
type Window struct{ Start, End time.Time }

func (w Window) contains(at time.Time) bool { return !at.Before(w.Start) && at.Before(w.End) }

// Stream is a source of requests.
type Stream struct {
	Operation func(context.Context) error
	// Clients is the number of concurrent requests.
	Clients int
	// Rate is the requests per second of an open loop, or 0 for a closed loop.
	Rate float64
	// QueueMax limits the requests of an open loop that wait for a free client. Further requests are dropped.
	QueueMax int
	// RetryDelay is how long a closed-loop client waits after an error, if that is longer than the usual pause.
	RetryDelay time.Duration
}

func (s Stream) call() error {
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	return s.Operation(ctx)
}

// Run sends requests until the window ends, and waits for their responses.
func (s Stream) Run(window Window) (Result, error) {
	if s.Rate > 0 {
		return s.openLoop(window)
	}
	return s.closedLoop(window), nil
}

// Counts the requests that complete in the window. Failures also count after it, so that a hung request is reported.
func (s Stream) closedLoop(window Window) Result {
	recorder := newRecorder()
	var clients sync.WaitGroup
	for range s.Clients {
		clients.Go(func() {
			for began := time.Now(); began.Before(window.End); began = time.Now() {
				err := s.call()
				if ended := time.Now(); window.contains(ended) || err != nil && ended.After(window.Start) {
					recorder.record(ended.Sub(began), err)
				}
				if err != nil {
					time.Sleep(max(errorPause, s.RetryDelay))
				}
			}
		})
	}
	clients.Wait()
	return recorder.finish(window.End.Sub(window.Start))
}

// Counts the requests that are scheduled in the window. Latency starts at the scheduled time, so a stall also counts
// against the requests that it delays.
func (s Stream) openLoop(window Window) (Result, error) {
	timer, err := newTimer()
	if err != nil {
		return Result{}, err
	}
	defer timer.close()
	recorder, queue := newRecorder(), make(chan time.Time, s.QueueMax)
	var clients sync.WaitGroup
	for range s.Clients {
		clients.Go(func() {
			for scheduled := range queue {
				// Without this limit, a full queue in front of a hung server would take minutes to drain.
				err := context.DeadlineExceeded
				if time.Since(scheduled) < requestTimeout {
					err = s.call()
				}
				if window.contains(scheduled) {
					recorder.record(time.Since(scheduled), err)
				}
			}
		})
	}
	for began, sent := time.Now(), 0.0; err == nil; sent++ {
		scheduled := began.Add(time.Duration(sent / s.Rate * float64(time.Second)))
		if !scheduled.Before(window.End) {
			break
		}
		err = timer.sleepUntil(scheduled)
		select {
		case queue <- scheduled:
		default:
			if window.contains(scheduled) {
				recorder.drop()
			}
		}
	}
	close(queue)
	clients.Wait()
	return recorder.finish(window.End.Sub(window.Start)), err
}

// RunCount sends a fixed number of requests, one at a time and without a warm-up.
func (s Stream) RunCount(count int) Result {
	recorder, start := newRecorder(), time.Now()
	for range count {
		began := time.Now()
		err := s.call()
		recorder.record(time.Since(began), err)
	}
	return recorder.finish(time.Since(start))
}

// AwaitReady sends requests until `count` in a row succeed. It returns the last error if that takes longer than `limit`.
func (s Stream) AwaitReady(count int, limit time.Duration) error {
	deadline := time.Now().Add(limit)
	for succeeded := 0; succeeded < count; {
		succeeded++
		if err := s.call(); err != nil {
			if time.Now().After(deadline) {
				return err
			}
			succeeded = 0
			time.Sleep(100 * time.Millisecond)
		}
	}
	return nil
}
