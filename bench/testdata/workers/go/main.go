// Command driver fills or works a queue with qserver's package or asynq. bench/workers_driver.go describes the input and the output.
package main

import (
	"context"
	"encoding/json"
	"log"
	"os"
	"runtime"
	"sync"
	"syscall"
	"time"
)

const queue = "go"

type task struct {
	Rival                      bool
	Address                    string
	Fill                       []string
	Jobs, Untimed, Concurrency int
}

type result struct {
	Library    string
	Bodies     []string
	Start, End clocks
	Left       int
}

type clocks struct{ Seconds, CPUMicros float64 }

type library interface {
	name() string
	enqueue(bodies []string)
	work(ctx context.Context, concurrency int, handle func(body []byte))
	count() int
}

var began = time.Now()

func main() {
	var t task
	check(json.NewDecoder(os.Stdin).Decode(&t))
	open := openQserver
	if t.Rival {
		open = openAsynq
	}

	var r result
	if t.Fill != nil {
		open(t.Address).enqueue(t.Fill)
	} else {
		r = work(open(t.Address), t)
	}
	check(json.NewEncoder(os.Stdout).Encode(r))
}

// work runs a worker of the library until it has received t.Jobs jobs. The result has their bodies, the clock readings
// after the t.Untimed jobs of the warm-up and after the last job, and the number of jobs left in the queue.
func work(l library, t task) result {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	r := result{Library: l.name() + ", " + runtime.Version()}

	var mu sync.Mutex
	l.work(ctx, t.Concurrency, func(body []byte) {
		mu.Lock()
		defer mu.Unlock()
		r.Bodies = append(r.Bodies, string(body))
		switch len(r.Bodies) {
		case t.Untimed:
			r.Start = readClocks()
		case t.Jobs:
			r.End = readClocks()
			stop()
		}
	})

	r.Left = l.count()
	return r
}

func readClocks() clocks {
	var used syscall.Rusage
	check(syscall.Getrusage(syscall.RUSAGE_SELF, &used))
	return clocks{Seconds: time.Since(began).Seconds(), CPUMicros: float64(used.Utime.Nano()+used.Stime.Nano()) / 1000}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
