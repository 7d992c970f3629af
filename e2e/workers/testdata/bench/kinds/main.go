// Command kinds is the Go worker of BenchmarkTargetKinds, which describes its input and output.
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

	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		fmt.Println(jobsPerSecond(client, input.Text() == "typed"))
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
