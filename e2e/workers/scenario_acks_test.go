//go:build e2e

package workers

import (
	"bytes"
	"context"
	"fmt"
	"regexp"
	"slices"
	"sync/atomic"
	"syscall"
)

// These scenarios cover the step from one job to the next, where a worker may send a get behind its ack.

var (
	ackLine = regexp.MustCompile(`(?m)^md jobs\b.*\n`)
	getLine = regexp.MustCompile(`(?m)^mg jobs\b.*lease=`)
)

// roundTripsInBacklog counts the round trips on the connections that get jobs, from the first delivery to the last.
// A helper process that acks in the background delays no job, so its connection does not count.
func (c *trial) roundTripsInBacklog() {
	c.serve()
	var jobs []string
	var bodies [][]byte
	for i := range 20 {
		job := fmt.Sprintf("backlog %02d", i)
		body := c.encode("jobs", job)
		c.putRaw("jobs", body)
		jobs = append(jobs, job)
		bodies = append(bodies, []byte(body))
	}

	var counting atomic.Bool
	var roundTrips atomic.Int64
	proxy := c.editingProxy(func() proxyEditor {
		var getsJobs, asked atomic.Bool
		return func(response bool, chunk []byte) []byte {
			if !response {
				asked.Store(true)
				getsJobs.CompareAndSwap(false, getLine.Match(chunk))
				return chunk
			}

			if bytes.Contains(chunk, bodies[0]) {
				counting.Store(true)
			}
			endsRoundTrip := asked.Swap(false)
			if endsRoundTrip && getsJobs.Load() && counting.Load() {
				roundTrips.Add(1)
			}
			if bytes.Contains(chunk, bodies[len(bodies)-1]) {
				counting.Store(false)
			}
			return chunk
		}
	})
	c.work(workerOptions{url: patientURL(proxy.address)})
	c.wantAcked("jobs", jobs...)

	// The allowance is for a framework's periodic requests.
	got, limit := int(roundTrips.Load()), len(jobs)*3/2
	c.Logf("%d round trips", got)
	if got == 0 || got > limit {
		c.Errorf("%d jobs took %d round trips, want 1 to %d", len(jobs), got, limit)
	}
}

// refusedAck has the proxy refuse an ack, while the server runs the commands behind it. A job that those reserve must
// run, and must not wait for its lease to expire.
func (c *trial) refusedAck() {
	c.serve()
	refusals := make(chan string, 1)
	proxy := c.editingProxy(func() proxyEditor { return refuseAcks(refusals) })
	c.work(workerOptions{url: patientURL(proxy.address)})

	for _, row := range []struct {
		refusal string
		left    int64 // the worker does not repeat an ack whose lease is lost
	}{
		{"SERVER_ERROR no leader", 0},
		{"NF", 1},
	} {
		job, finish := c.startJob()
		next := "behind " + row.refusal
		c.put("jobs", next)
		refusals <- row.refusal
		finish()

		c.awaitEvent("end", next, 1)
		c.await("the acks after "+row.refusal, func() bool { return c.counts("jobs").Items == row.left })
		c.wantOnce(job, next)
		if len(refusals) > 0 {
			c.Fatalf("the proxy saw no ack to refuse with %q", row.refusal)
		}
	}
}

// refuseAcks answers one ack with each line that it receives. The server gets a no-op instead, whose response marks
// the place for that line.
func refuseAcks(refusals <-chan string) proxyEditor {
	const marker = "MN\r\n"
	due := make(chan string, 1)
	return func(response bool, chunk []byte) []byte {
		if response {
			if len(due) > 0 && bytes.Contains(chunk, []byte(marker)) {
				return bytes.Replace(chunk, []byte(marker), []byte(<-due+"\r\n"), 1)
			}
			return chunk
		}

		ack := ackLine.FindIndex(chunk)
		if ack == nil {
			return chunk
		}
		select {
		case refusal := <-refusals:
			due <- refusal
			return slices.Concat(chunk[:ack[0]], []byte("mn\r\n"), chunk[ack[1]:])
		default:
			return chunk
		}
	}
}

// stopBehindAck stops the worker after an ack, while the next job is on its way.
func (c *trial) stopBehindAck() {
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

	w := c.work(workerOptions{url: patientURL(proxy.address)})
	_, finish := c.startJob()
	c.putRaw("jobs", body)
	finish()
	c.await("the ack", func() bool { return c.counts("jobs").AckedTotal == 1 })
	c.await("the delivery", delayed.Load)

	w.signal(syscall.SIGTERM, false)
	c.settle()
	deliver()
	w.WantExit(0)
	c.wantStopped(1, 1)
}

// ackInEmptyQueue makes every get wait forever, together with whatever follows it. The last job must still be acked.
func (c *trial) ackInEmptyQueue() {
	c.serve()
	var empty atomic.Bool
	proxy := c.editingProxy(func() proxyEditor {
		waiting := false
		return func(response bool, chunk []byte) []byte {
			if response || !empty.Load() {
				return chunk
			}
			if waiting {
				return nil
			}
			if get := getLine.FindIndex(chunk); get != nil {
				waiting = true
				return chunk[:get[0]]
			}
			return chunk
		}
	})

	// With this timeout, the worker cannot pass by giving up on the get. The lease avoids a hurriedAck.
	c.work(workerOptions{url: "qserver://" + proxy.address + "?timeout=600", lease: 1800})
	job, finish := c.startJob()
	empty.Store(true)
	finish()
	c.wantAcked("jobs", job)
}

// hurriedAck gives the ack less time than the URL's timeout. No get may travel with it: on a slow server, the worker
// would abandon both, and the next job would use an attempt without running. It is for the workers whose acks time out after
// a third of the lease, on the connection of their gets.
func (c *trial) hurriedAck() {
	c.serve()
	var together atomic.Bool
	proxy := c.proxy(func(response bool, chunk []byte) bool {
		if !response && ackLine.Match(chunk) && getLine.Match(chunk) {
			together.Store(true)
		}
		return true
	})

	c.put("jobs", "first")
	c.work(workerOptions{url: "qserver://" + proxy.address + "?timeout=201", lease: 600})
	c.wantAcked("jobs", "first")

	if together.Load() {
		c.Errorf("with a lease of 600 and a timeout of 201, a get went with the ack; want the ack alone")
	}
}
