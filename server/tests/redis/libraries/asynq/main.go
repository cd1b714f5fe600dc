// The asynq adapter of ../../backlogs.py, which describes the commands.
//
// Usage: asynq COMMAND ADDRESS [JOBS BYTES ID_BYTES]
package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hibiken/asynq"
)

const (
	queue     = "default"
	producers = 16
	// Longer than a node retries a command during a failover.
	socketTimeout = time.Minute
)

func must[T any](value T, err error) T {
	succeed(err)
	return value
}

func succeed(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func enqueue(server asynq.RedisClientOpt, jobs, jobBytes, idBytes int) {
	client := asynq.NewClient(server)
	// The key that makes a task unique contains its type.
	taskType := "record" + strings.Repeat("-", idBytes)
	options := []asynq.Option{asynq.Queue(queue)}
	if idBytes > 0 {
		options = append(options, asynq.Unique(24*time.Hour))
	}

	var group sync.WaitGroup
	for first := range producers {
		group.Go(func() {
			for job := first; job < jobs; job += producers {
				payload := make([]byte, jobBytes)
				must(rand.Read(payload))
				id := fmt.Sprintf("%0*d", idBytes, job)
				must(client.Enqueue(asynq.NewTask(taskType, payload, options...), asynq.TaskID(id)))
			}
		})
	}
	group.Wait()
}

// The Inspector also estimates the queue's size with MEMORY USAGE.
func count(server asynq.RedisClientOpt) {
	info := must(asynq.NewInspector(server).GetQueueInfo(queue))
	fmt.Println(info.Pending, info.Size-info.Pending)
}

func work(server asynq.RedisClientOpt) {
	finished := must(os.OpenFile("finished", os.O_WRONLY|os.O_APPEND, 0))
	record := func(ctx context.Context, task *asynq.Task) error {
		job, _ := asynq.GetTaskID(ctx)
		_, err := fmt.Fprintln(finished, job, len(task.Payload()))
		return err
	}
	config := asynq.Config{Concurrency: 16, LogLevel: asynq.WarnLevel}
	succeed(asynq.NewServer(server, config).Run(asynq.HandlerFunc(record)))
}

func main() {
	server := asynq.RedisClientOpt{Addr: os.Args[2], ReadTimeout: socketTimeout, WriteTimeout: socketTimeout}
	switch command := os.Args[1]; command {
	case "enqueue":
		number := func(index int) int { return must(strconv.Atoi(os.Args[index])) }
		enqueue(server, number(3), number(4), number(5))
	case "count":
		count(server)
	case "work":
		work(server)
	default:
		log.Fatalf("unknown command %q", command)
	}
}
