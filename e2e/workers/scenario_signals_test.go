//go:build e2e

package workers

import (
	"bytes"
	"context"
	"sync/atomic"
	"syscall"
)

func (c *trial) stopInJob(group bool) {
	c.serve()
	job, finish := c.blockingJob()
	c.put("jobs", job, "second", "third") // a worker that prefetches takes all three
	w := c.work(workerOptions{})
	c.awaitEvent("start", job, 1)
	w.signal(syscall.SIGTERM, group)
	c.settle()
	finish()
	w.WantExit(0)
	if c.has(undisturbedSleep) {
		c.wantOnce(job)
	}
	c.wantStopped(1, 2)
}

// stopInGet delays a delivery until the worker has been told to stop.
func (c *trial) stopInGet() {
	c.serve()
	body := c.encode("jobs", "too late")
	var delayed atomic.Bool
	gate, deliver := context.WithCancel(c.Context())
	defer deliver()
	proxy := c.proxy(func(response bool, chunk []byte) bool {
		if response && bytes.Contains(chunk, []byte(body)) {
			delayed.Store(true)
			<-gate.Done()
		}
		return true
	})
	c.put("jobs", "first")
	w := c.work(workerOptions{url: patientURL(proxy.address)})
	c.wantAcked("jobs", "first")
	c.putRaw("jobs", body)
	c.await("the delivery", delayed.Load)
	w.signal(syscall.SIGTERM, false)
	c.settle()
	deliver()
	w.WantExit(0)
	c.wantStopped(1, 1)
}

// wantStopped checks how many jobs a stopped worker started, and that the rest are ready and have used no attempt.
func (c *trial) wantStopped(started, left int) {
	c.Helper()
	if len(c.logged("start ")) > started {
		c.Fatal("a job started after SIGTERM")
	}
	c.await("the release of all reservations", func() bool { return c.counts("jobs").Reserved == 0 })
	if q := c.counts("jobs"); q.Items != int64(left) || q.Ready != q.Items {
		c.Errorf("got %+v, want %d ready jobs", q.Counts, left)
	}
	for _, m := range c.messages("ready") {
		if m.Deliveries != 0 {
			c.Errorf("message %d used an attempt: %q", m.ID, m.Error)
		}
	}
}

// killInJob kills only the main process. Whatever extends its leases must stop by itself.
func (c *trial) killInJob() {
	c.serve()
	w := c.work(workerOptions{lease: 2, retry: true})
	job, finish := c.startJob()
	w.signal(syscall.SIGKILL, false)
	c.await("the release of the job", func() bool { return c.counts("jobs").Ready == 1 })
	syscall.Kill(-w.Pid, syscall.SIGKILL) // a pool's orphans, if any
	c.work(workerOptions{retry: true})
	c.awaitEvent("start", job, 2)
	finish()
	c.wantAcked("jobs")
}

// crashBesideOtherJobs has a job kill its process while four others run. With one attempt each, any blame would be their end.
func (c *trial) crashBesideOtherJobs() {
	c.serve()
	c.set("max_deliveries", 1)
	c.work(workerOptions{concurrency: 5, lease: shortLimit}).restarts = 3
	var finishers []func()
	for range 4 {
		_, finish := c.startJob()
		finishers = append(finishers, finish)
	}
	const fatal = "signal 9"
	c.put("jobs", fatal)
	c.await("the crash", func() bool { q := c.counts("jobs"); return q.Lapsed+q.Dead > 0 })
	for _, finish := range finishers {
		finish()
	}
	if q := c.drain("jobs"); q.AckedTotal != 4 || q.Dead != 1 {
		c.Errorf("%d jobs were acked and %d are dead letters, want 4 and 1", q.AckedTotal, q.Dead)
	}
}
