// Command kinds is the Go worker of BenchmarkTargetKinds, which describes its input and output. With the argument "options",
// it is that of BenchmarkTargetGoKindOptions.
package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log"
	"log/slog"
	"os"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	qserver "qserver/clients/go"
)

const jobs = 10_000

type order struct {
	ID    int      `json:"id"`
	To    string   `json:"to"`
	Items []string `json:"items"`
}

var ship = qserver.Kind[order]{Name: "ship", Queue: "go"}

func main() {
	client, err := qserver.NewClient("")
	if err != nil {
		log.Fatal(err)
	}

	measure := jobsPerSecond
	if slices.Contains(os.Args, "options") {
		measure = jobsPerSecondWithOptions
	}
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		fmt.Println(measure(client, input.Text() == "typed"))
	}
}

func jobsPerSecond(client *qserver.Client, typed bool) float64 {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	var done atomic.Int64
	count := func(_ context.Context, _ *qserver.Job, params order) error {
		if params.ID == 7 && done.Add(1) == jobs {
			stop()
		}
		return nil
	}

	msg := ship.Message(order{7, "ann@example.com", []string{"tea", "cups", "a kettle"}})
	handler := qserver.Router(ship.Route(count))
	if !typed {
		msg.Body = bytes.Replace(msg.Body, []byte("kind"), []byte("name"), 1)
		handler = func(ctx context.Context, job *qserver.Job) error {
			var body struct {
				Name   string `json:"name"`
				Params order  `json:"params"`
			}
			if err := json.Unmarshal(job.Body, &body); err != nil {
				return err
			}
			return count(ctx, job, body.Params)
		}
	}
	if _, err := client.EnqueueMany(ctx, slices.Repeat([]qserver.Message{msg}, jobs)); err != nil {
		log.Fatal(err)
	}

	began := time.Now()
	quiet := slog.New(slog.DiscardHandler)
	worker := qserver.Worker{Client: client, Queues: []string{ship.Queue}, Concurrency: 100, Handler: handler, Logger: quiet}
	if err := worker.Run(ctx); err != nil {
		log.Fatal(err)
	}
	return jobs / time.Since(began).Seconds()
}

func optionsOf(o order) qserver.JobOptions {
	return qserver.JobOptions{Group: o.To, GroupLimit: qserver.Ordered, Key: strconv.Itoa(o.ID)}
}

// jobsPerSecondWithOptions times both the enqueues and the work, because a kind has options for each.
func jobsPerSecondWithOptions(client *qserver.Client, declared bool) float64 {
	const jobs = 2000
	ctx, stop := context.WithCancel(context.Background())
	defer stop()

	kind := ship
	worker := qserver.Worker{Client: client, Queues: []string{ship.Queue}, Concurrency: 100, Logger: slog.New(slog.DiscardHandler)}
	if declared {
		kind.Options, kind.Timeout, kind.MaxAttempts = optionsOf, time.Minute, 5
	} else {
		worker.Timeout = time.Minute
	}
	var done atomic.Int64
	worker.Handler = qserver.Router(kind.Route(func(context.Context, *qserver.Job, order) error {
		if done.Add(1) == jobs {
			stop()
		}
		return nil
	}))

	began := time.Now()
	messages := make([]qserver.Message, jobs)
	for i := range messages {
		o := order{i, "tenant" + strconv.Itoa(i%500), []string{"tea", "cups", "a kettle"}}
		msg := kind.Message(o)
		if !declared {
			msg.Group, msg.GroupLimit, msg.Key = o.To, qserver.Ordered, "ship:"+strconv.Itoa(o.ID)
		}
		messages[i] = msg
	}
	if _, err := client.EnqueueMany(ctx, messages); err != nil {
		log.Fatal(err)
	}

	// Idle slots return up to a second after the last job, which is no part of the work.
	ended := make(chan time.Time, 1)
	context.AfterFunc(ctx, func() { ended <- time.Now() })
	if err := worker.Run(ctx); err != nil {
		log.Fatal(err)
	}
	return jobs / (<-ended).Sub(began).Seconds()
}
