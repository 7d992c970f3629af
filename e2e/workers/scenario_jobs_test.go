//go:build e2e

package workers

import (
	"bytes"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
	"unicode/utf8"

	"qserver/internal/apitypes"
)

func (c *trial) ackAfterJob() {
	c.serve()
	c.work(workerOptions{})
	job, finish := c.startJob()
	jobs := append([]string{job}, numberedJobs(10)...)
	c.put("jobs", jobs[1:]...)
	c.wantWorkerName(`.:\d+|.@.`) // HOST:PID, or Celery's node name
	if q := c.counts("jobs"); q.Reserved == 0 || q.AckedTotal != 0 {
		c.Fatalf("while the first job runs: %+v", q.Counts)
	}
	if got := c.messages("reserved")[0].Job; c.subject.framework && (got == nil || !strings.Contains(fmt.Sprint(got.Arguments), "wait ")) {
		c.Errorf("the dashboard shows the job as %+v, want its class and argument", got)
	}
	finish()
	c.wantAcked("jobs", jobs...)
	c.wantOrder(jobs...)
}

func numberedJobs(n int) (jobs []string) {
	for i := range n {
		jobs = append(jobs, fmt.Sprint("job ", i))
	}
	return jobs
}

// wantWorkerName waits until the dashboard's API lists a worker that has taken a job and whose name matches.
func (c *trial) wantWorkerName(pattern string) {
	c.Helper()
	name := regexp.MustCompile(pattern)
	c.await("a worker named "+pattern, func() bool {
		var list apitypes.Workers
		c.api("GET", "workers", nil, &list)
		return slices.ContainsFunc(list.Workers, func(w apitypes.Worker) bool { return w.Taken > 0 && name.MatchString(w.Name) })
	})
}

// failureReasons also loses the first report of a failure, which the worker must repeat.
func (c *trial) failureReasons() {
	c.serve()
	c.set("max_deliveries", 1)
	var lost atomic.Bool
	proxy := c.proxy(func(response bool, chunk []byte) bool {
		return response || !bytes.Contains(chunk, []byte("no paper")) || lost.Swap(true)
	})
	c.put("jobs", "fail no paper\r\nEND\r\n")
	c.work(workerOptions{url: patientURL(proxy.address)})
	c.wantDead("no paper")

	long := strings.Repeat("紙", 70_000/3) // at one of the two offsets, the size limit splits a character
	c.put("jobs", "fail a"+long, "fail bb"+long, "next")
	for _, reason := range c.wantDead("no paper", "a紙紙", "bb紙紙") {
		if strings.ContainsRune(reason, utf8.RuneError) {
			c.Errorf("the reason %.40q was cut inside a character", reason)
		}
	}
	c.wantOnce("next")
}

func (c *trial) exitInJob() {
	c.serve()
	c.set("max_deliveries", 1)
	c.put("jobs", "exit", "next")
	c.work(workerOptions{}).restarts = 1
	c.wantDead("(?i)exit")
	c.wantOnce("next")
}

// undecodableBody sets no max_deliveries: no retry can succeed, so the message must be buried.
func (c *trial) undecodableBody() {
	c.serve()
	bodies := []string{"\xff\x00 garbage", `{"of": "another program"}`, "42"}
	for _, body := range bodies {
		c.putRaw("jobs", body)
	}
	c.put("jobs", "next")
	c.work(workerOptions{}).restarts = len(bodies)
	for _, reason := range c.wantDead(".", ".", ".") {
		if !regexp.MustCompile("(?i)decod|json|pars|serializ|payload|invalid").MatchString(reason) {
			c.Errorf("the reason %.300q does not blame the body", reason)
		}
	}
	c.wantOnce("next")
}

// longerThanLease needs extensions both before and after SIGTERM. Whatever sends them must reconnect, with TLS and a login.
func (c *trial) longerThanLease() {
	options := c.serveTLS()
	w := c.work(workerOptions{url: patientURL(withLogin("ann", annPassword, c.server.Addr)) + options, lease: shortLimit, retry: true})
	c.warmUp()
	c.server.Stop()
	c.server.Start()
	lapsed := c.counts("jobs").Lapsed
	job, finish := c.startJob()
	time.Sleep(pastShortLimit)
	w.signal(syscall.SIGTERM, false)
	time.Sleep(pastShortLimit)
	finish()
	w.WantExit(0)
	if c.counts("jobs").Lapsed > lapsed {
		c.Fatal("the lease expired while the job ran")
	}
	c.wantAcked("jobs", job)
}

func (c *trial) hangingJob() {
	c.serve()
	c.set("max_deliveries", 1)
	job, finish := c.blockingJob()
	c.put("jobs", job)
	c.work(workerOptions{timeout: shortLimit}).restarts = 2
	c.wantDead(`(?i)time.?(d.)?(out|limit)`)
	c.put("jobs", "next")
	if c.drain("jobs").Dead > 1 {
		c.Fatalf("the next job failed too: %+.300v", c.messages("dead"))
	}
	c.wantOnce("next")
	c.settle()
	finish()
	if c.settle(); c.events("end", job) > 0 {
		c.Error("the job kept running after its timeout")
	}
}

func (c *trial) backoffOfQueue()  { c.wantBackoff(0, 2*time.Hour) }
func (c *trial) backoffOfWorker() { c.wantBackoff(1200, 20*time.Minute) }

func (c *trial) wantBackoff(option int, want time.Duration) {
	c.serve()
	c.set("backoff", "fixed:2h")
	c.put("jobs", "fail no paper")
	c.work(workerOptions{backoff: option, retry: true})
	c.wantDelayed(want)
}

// wantDelayed waits for a delayed message. The tolerance covers a framework's jitter and a slow test.
func (c *trial) wantDelayed(want time.Duration) {
	c.Helper()
	var delayed []apitypes.Message
	c.await("a delayed message", func() bool {
		delayed = c.messages("delayed")
		return len(delayed) > 0
	})
	if got := time.Until(delayed[0].Due); (got - want).Abs() > want/4 {
		c.Errorf("the message is due in %v, want %v", got, want)
	}
}

func (c *trial) retryDetails() {
	c.serve()
	const job = "fail no paper"
	id := c.enqueue(c.produce(patientURL(c.server.Addr)), "jobs", enqueueOptions{Trace: "request-7"}, job).id(0)
	start := time.Now()
	c.work(workerOptions{queues: []string{"high", "jobs"}})
	c.awaitEvent("start", job, 2)
	if got := time.Since(start); got < 4900*time.Millisecond {
		c.Errorf("the retry ran after %v, want at least 5 s", got)
	}
	for i, line := range c.logged("start " + jobHash(job)) {
		var got struct {
			Queue, Trace, Error string
			ID                  json.Number
			Attempt             int
		}
		c.must(json.Unmarshal([]byte(line), &got))
		if got.Queue != "jobs" || got.Trace != "request-7" || string(got.ID) != id {
			c.Errorf("attempt %d got %s, want message %s of the queue jobs with the trace request-7", i+1, line, id)
		}
		if got.Attempt != i+1 {
			c.Errorf("message %s has the attempt number %d, want %d", id, got.Attempt, i+1)
		}
		if strings.Contains(got.Error, "no paper") != (i > 0) {
			c.Errorf(`attempt %d got the error %q, want "no paper" on every attempt but the first`, i+1, got.Error)
		}
	}
}

// concurrentJobs finishes jobs out of order, so that an ack of the wrong one shows.
func (c *trial) concurrentJobs() {
	c.serve()
	c.work(workerOptions{concurrency: 3})
	first, finishFirst := c.startJob()
	oldest := c.messages("reserved")[0].ID
	second, finishSecond := c.startJob()
	third, finishThird := c.startJob()
	c.put("jobs", "fourth")
	if c.settle(); c.events("start", "fourth") > 0 {
		c.Error("four jobs ran at once, want three")
	}
	finishThird()
	finishSecond()
	c.await("three acks", func() bool { return c.counts("jobs").AckedTotal >= 3 })
	if held := c.messages("reserved"); len(held) != 1 || held[0].ID != oldest {
		c.Errorf("reserved: %+.100v, want message %d", held, oldest)
	}
	finishFirst()
	c.wantAcked("jobs", first, second, third, "fourth")
}

func (c *trial) orderedQueues() {
	c.serve()
	c.put("low", "low 1", "low 2")
	c.put("jobs", "middle")
	c.put("high", "high 1", "high 2")
	queues := []string{"high,jobs", "low"} // commands accept commas
	if c.subject.name == "go" || c.subject.name == "node-function" || strings.HasPrefix(c.subject.name, "symfony") {
		queues = []string{"high", "jobs", "low"}
	}
	c.work(workerOptions{queues: queues})
	for _, queue := range []string{"high", "jobs", "low"} {
		c.wantAcked(queue)
	}
	c.put("low", "to an idle worker")
	c.wantAcked("low")
	c.wantOrder("high 1", "high 2", "middle", "low 1", "low 2", "to an idle worker")
}
