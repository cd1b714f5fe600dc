package galoo

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"testing"
	"time"
)

// store passes each event to a channel, and refuses those of type "bad".
func store(stored chan<- wireEvent) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var request struct{ Events []wireEvent }
		json.NewDecoder(r.Body).Decode(&request)
		var results []object
		for _, event := range request.Events {
			if event.Type == "bad" {
				results = append(results, object{"status": "error", "error": object{"code": "invalid_argument"}})
				continue
			}
			stored <- event
			results = append(results, object{"status": "ok"})
		}
		json.NewEncoder(w).Encode(object{"results": results})
	}
}

func TestBufferKeepsOrderUnderBackpressureAndFlushesOnClose(t *testing.T) {
	stored := make(chan wireEvent, 400)
	options := BufferOptions{BatchSize: 30, MaxEvents: 7, Interval: time.Hour}
	b := serve(t, unavailable, store(stored)).client().Buffer(options)
	var writers sync.WaitGroup
	for player := range 4 {
		writers.Go(func() {
			properties := map[string]any{}
			for i := range 100 {
				properties["i"] = i
				must(0, b.Add(ctx, Event{PlayerID: fmt.Sprint(player), Type: "t", Properties: properties}))
			}
		})
	}
	writers.Wait()
	equal(t, b.Close(ctx), nil)
	equal(t, len(stored), 400)
	next := map[string]int64{}
	for range 400 {
		event := <-stored
		equal(t, event.Properties["i"] == next[event.PlayerID] && event.TimeMS != nil, true)
		next[event.PlayerID]++
	}
	equal(t, b.Add(ctx, Event{}), ErrClosed)
	equal(t, b.Close(ctx), nil)
}

func TestBufferSendsBySizeAndByInterval(t *testing.T) {
	for _, options := range []BufferOptions{{BatchSize: 1, Interval: time.Hour}, {Interval: time.Millisecond}} {
		stored := make(chan wireEvent)
		b := serve(t, store(stored)).client().Buffer(options)
		equal(t, b.Add(ctx, Event{Type: "t"}), nil)
		<-stored
		equal(t, b.Close(ctx), nil)
	}
}

func TestBufferReportsFailures(t *testing.T) {
	var failed []string
	options := BufferOptions{MaxEvents: 2, BatchSize: 1, OnError: func(e Event, _ error) { failed = append(failed, e.ID) }}
	b := serve(t, store(nil), hang).client().Buffer(options)
	equal(t, b.Add(ctx, Event{Type: "bad", ID: "1"}), nil)
	equal(t, CodeOf(b.Flush(ctx)), CodeInvalidArgument)
	equal(t, b.Flush(ctx), nil)

	ended, cancel := context.WithCancel(ctx)
	cancel()
	equal(t, errors.Join(b.Add(ctx, Event{ID: "2"}), b.Add(ctx, Event{ID: "3"})), nil)
	equal(t, b.Add(ended, Event{ID: "full"}), context.Canceled)
	var failure *BufferError
	equal(t, errors.As(b.Close(ended), &failure) && failure.Failed == 2, true)
	equal(t, failed, []string{"1", "2", "3"})
}
