//go:build e2e

package workers

import (
	"bytes"
	"encoding/json"
	"regexp"
	"sync/atomic"
	"syscall"

	"qserver/e2e/support/harness"
	"qserver/internal/apitypes"
)

// testBatch is the reference of the batch that openBatch opens.
const testBatch = "reports:run"

var (
	joinBatch   = enqueueOptions{Batch: testBatch}
	cancelBatch = enqueueOptions{Batch: testBatch, CancelBatch: true}
	batchInfo   = enqueueOptions{Batch: testBatch, BatchInfo: true}
)

func (c *trial) openBatch() {
	c.Helper()
	c.api("POST", "queues/reports/messages", map[string]any{"callback": "run", "body_base64": []byte("finish"), "dedup": "open"}, nil)
}

// wantCallRaises makes a call that must raise an error that matches the pattern.
func (c *trial) wantCallRaises(p *producerProcess, o enqueueOptions, pattern string) {
	c.Helper()
	if got := c.tryEnqueue(p, "jobs", o, "late").Error; !regexp.MustCompile("(?i)" + pattern).MatchString(got) {
		c.Errorf("%+v raised %q, want %q", o, got, pattern)
	}
}

// wantAllRemoved waits for the callback, which must report a canceled batch that has lost all its members.
func (c *trial) wantAllRemoved(members int) {
	c.Helper()
	conn := c.server.Connect(c)
	conn.WantSoon("reports", "finish")

	var details struct {
		Result struct {
			State          string
			Canceled       bool
			Total, Removed int
		} `json:"batch_result"`
	}
	info, _ := conn.Take("reports/info")
	c.must(json.Unmarshal([]byte(info), &details))
	if got := details.Result; got.State != "aborted" || !got.Canceled || got.Total != members || got.Removed != members {
		c.Errorf("the callback has %s, want a canceled batch with %d members, all removed", info, members)
	}
}

// complaint matches the log of a failure or a lost lease.
var complaint = regexp.MustCompile(`(?i)fail|error|warn|lease lost|run again|gave up`)

// wantQuietEnd checks that a worker continues with another job, and has neither logged nor reported a failure.
func (c *trial) wantQuietEnd(w *workerProcess) {
	c.Helper()
	c.put("jobs", "next")
	c.wantAcked("jobs", "next")
	w.signal(syscall.SIGTERM, false)
	w.WantExit(0)

	if q := c.counts("jobs"); q.FailedAttemptsTotal != 0 {
		c.Errorf("the worker has reported a failure: %+v", q.Counts)
	}
	if complaint.MatchString(w.Output()) {
		c.Errorf("the worker has logged more than a cancellation:\n%s", w.Output())
	}
}

// canceledBatch cancels a running member, a ready one in a queue without workers, and a delayed one. The handler ignores that.
func (c *trial) canceledBatch() {
	c.serve()
	c.openBatch()
	p := c.produce(patientURL(c.server.Addr))
	running, finish := c.blockingJob()
	c.enqueue(p, "jobs", joinBatch, running)
	c.enqueue(p, "jobs", enqueueOptions{Batch: testBatch, Delay: 3600}, "delayed")
	c.enqueue(p, "other", joinBatch, "ready")
	c.put("other", "bystander")
	w := c.work(workerOptions{})
	c.awaitEvent("start", running, 1)

	c.enqueue(p, "jobs", cancelBatch, "")
	finish()
	c.wantAllRemoved(3)

	c.wantQuietEnd(w)
	c.wantOrder(running, "next")
	c.server.Connect(c).WantTaken("other", "bystander")
	c.wantCallRaises(p, joinBatch, "no such batch|has finished")
	c.wantCallRaises(p, cancelBatch, "no such batch|has finished")
}

// callbackWaitsForCanceledMember cancels a member whose handler ignores that for longer than its lease. Only qserver work
// stops it. The callback must come after the handler, and because of the worker's reply rather than an expired lease.
func (c *trial) callbackWaitsForCanceledMember() {
	const extensionsInLease = 3
	c.serve()
	c.openBatch()
	running, finish := c.blockingJob()
	member := apitypes.NewMessage{Base64: []byte(c.encode("jobs", running)), Join: new(testBatch), Dedup: "member"}
	c.api("POST", "queues/jobs/messages", member, nil)

	var toldToStop atomic.Int32
	var replied atomic.Bool
	proxy := c.proxy(func(response bool, chunk []byte) bool {
		if response && bytes.Contains(chunk, []byte("EN Pcanceled")) {
			toldToStop.Add(1)
		} else if !response && replyToJob.Match(chunk) {
			replied.Store(true)
		}
		return true
	})
	c.work(workerOptions{url: patientURL(proxy.address), lease: shortLimit})
	c.awaitEvent("start", running, 1)

	conn := c.server.Connect(c)
	conn.Do("delete reports/callback=run/cancel\r\n", "DELETED")
	if c.subject.name != commandSubject.name {
		finished := func() bool {
			callbacks, err := conn.Count("reports")
			c.must(err)
			return callbacks > 0
		}
		c.await("a whole lease of extensions", func() bool { return toldToStop.Load() > extensionsInLease+1 || finished() })
		if finished() {
			c.Fatal("the callback has come while the member runs")
		}
		finish()
	}

	c.wantAllRemoved(1)
	if !replied.Load() {
		c.Error("the worker has left its canceled job to expire")
	}
}

// replyToJob matches a command that acks, fails or releases a job of the queue "jobs".
var replyToJob = regexp.MustCompile(`(?m)^(md|delete) jobs\b`)

// batchCanceledByMember has a member raise an error right after the cancellation, before any extension of its lease.
func (c *trial) batchCanceledByMember() {
	c.serve()
	c.openBatch()
	p := c.produce(patientURL(c.server.Addr))
	member := "cancel " + patientURL(c.server.Addr)
	c.enqueue(p, "jobs", joinBatch, member)
	c.enqueue(p, "other", joinBatch, "ready")
	w := c.work(workerOptions{})

	c.wantAllRemoved(2)
	c.wantQuietEnd(w)
	c.wantOrder(member, "next")
}

// batchCanceledInPart leaves a member in a queue that the user may not clear. The batch thus stays unfinished.
func (c *trial) batchCanceledInPart() {
	users := c.authFile()
	harness.MustRun(c, "passwd", "-rights", "all=jobs,reports", users, "bob")
	c.serve("-auth-file", users)
	c.openBatch()
	ann := c.produce(patientURL(withLogin("ann", annPassword, c.server.Addr)))
	bob := c.produce(patientURL(withLogin("bob", "s3cret", c.server.Addr)))
	c.enqueue(ann, "private", joinBatch, "kept")
	c.enqueue(bob, "jobs", joinBatch, "removed")
	c.wantResults(bob, batchInfo, `open false`, "")

	for range 2 {
		c.wantCallRaises(bob, cancelBatch, "permission.*canceled in part.*private")
	}
	c.drain("jobs")
	c.wantResults(bob, batchInfo, `aborted true`, "")
	c.wantCallRaises(bob, joinBatch, `^\S*BatchAborted|refused: batch aborted`)
	if q := c.counts("private"); q.Items != 1 {
		c.Errorf("the queue that bob may not clear has %+v, want its member", q.Counts)
	}

	c.enqueue(ann, "jobs", cancelBatch, "")
	c.drain("private")
}
