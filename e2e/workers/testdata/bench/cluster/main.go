// The application of BenchmarkTargetSecureCluster. Its argument is the URL. It reads lines "warm DURATION" and
// "measure DURATION", and answers each with the rates of enqueues and of worked jobs, which are 0 for a warm-up.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"sync"
	"sync/atomic"
	"time"

	qserver "qserver/clients/go"
)

const connections = 64

var body = make([]byte, 200)

type application struct {
	client           *qserver.Client
	enqueued, worked atomic.Int64
	gate             sync.RWMutex // while it is locked, the worker keeps its connections but finishes no job
}

func main() {
	client, err := qserver.NewClient(os.Args[1])
	check(err)
	a := &application{client: client}
	worker := &qserver.Worker{Client: client, Queues: []string{"jobs"}, Concurrency: connections, Handler: a.handle}
	go func() { check(worker.Run(context.Background())) }()

	for {
		var step, length string
		if _, err := fmt.Scan(&step, &length); err != nil {
			return
		}
		duration, err := time.ParseDuration(length)
		check(err)

		if step == "warm" {
			a.warmUp(duration)
			fmt.Println(0, 0)
		} else {
			fmt.Println(a.measure(duration))
		}
	}
}

func (a *application) handle(context.Context, *qserver.Job) error {
	a.gate.RLock()
	defer a.gate.RUnlock()

	a.worked.Add(1)
	return nil
}

func (a *application) enqueue() {
	_, err := a.client.Enqueue(context.Background(), qserver.Message{Queue: "jobs", Body: body})
	check(err)
	a.enqueued.Add(1)
}

// warmUp enqueues in bursts, so that all connections are in use although the rate is low.
func (a *application) warmUp(duration time.Duration) {
	for start := time.Now(); time.Since(start) < duration; time.Sleep(100 * time.Millisecond) {
		onAllConnections(a.enqueue)
	}
	a.awaitWorker()
}

// measure enqueues for the duration, and then works those jobs.
func (a *application) measure(duration time.Duration) (enqueueRate, workRate float64) {
	a.gate.Lock()
	before, start := a.enqueued.Load(), time.Now()
	onAllConnections(func() {
		for time.Since(start) < duration {
			a.enqueue()
		}
	})
	jobs := float64(a.enqueued.Load() - before)
	enqueueRate = jobs / time.Since(start).Seconds()

	start = time.Now()
	a.gate.Unlock()
	a.awaitWorker()
	return enqueueRate, jobs / time.Since(start).Seconds()
}

func (a *application) awaitWorker() {
	for a.worked.Load() < a.enqueued.Load() {
		time.Sleep(5 * time.Millisecond)
	}
}

func onAllConnections(f func()) {
	var all sync.WaitGroup
	for range connections {
		all.Add(1)
		go func() {
			defer all.Done()
			f()
		}()
	}
	all.Wait()
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
