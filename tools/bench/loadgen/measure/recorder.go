package measure

import (
	"sync"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
)

// Result describes one stream of requests. Only successful requests count as operations and have a latency.
type Result struct {
	Operations int64 `json:"operations"`
	Failed     int64 `json:"failed"`
	// Dropped counts the requests of an open loop that were not sent, because too many were outstanding.
	Dropped    int64   `json:"dropped"`
	FirstError string  `json:"first_error"`
	PerSecond  float64 `json:"per_second"`
	P50Ms      float64 `json:"p50_ms"`
	P99Ms      float64 `json:"p99_ms"`
}

type recorder struct {
	mutex     sync.Mutex
	latencyUs *hdrhistogram.Histogram
	result    Result
}

func newRecorder() *recorder {
	return &recorder{latencyUs: hdrhistogram.New(1, time.Hour.Microseconds(), 3)}
}

func (r *recorder) record(latency time.Duration, err error) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if err == nil {
		err = r.latencyUs.RecordValue(latency.Microseconds())
	}
	if err != nil {
		if r.result.Failed++; r.result.Failed == 1 {
			r.result.FirstError = err.Error()
		}
	}
}

func (r *recorder) drop() {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.result.Dropped++
}

func (r *recorder) finish(elapsed time.Duration) Result {
	result := r.result
	result.Operations = r.latencyUs.TotalCount()
	result.PerSecond = float64(result.Operations) / elapsed.Seconds()
	result.P50Ms = float64(r.latencyUs.ValueAtPercentile(50)) / 1000
	result.P99Ms = float64(r.latencyUs.ValueAtPercentile(99)) / 1000
	return result
}
