//go:build e2e

package workers

import (
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"

	"qserver/internal/apitypes"
)

// delivery is a message that a test has reserved, with its details.
type delivery struct {
	Body       string
	Group, Key string
	GroupLimit string `json:"group_limit"`
}

// take waits for a message, and acks it.
func (c *trial) take() (d delivery) {
	c.Helper()
	conn := c.server.Connect(c)
	defer conn.Close()
	c.await("a message", func() (ok bool) {
		d.Body, ok = conn.Take("jobs")
		return ok
	})
	info, _ := conn.Take("jobs/info")
	c.must(json.Unmarshal([]byte(info), &d))
	conn.Do("delete jobs\r\n", "DELETED")
	return d
}

// limitedGroup gives a group with a limit of 1 a failing job, a long one and a backlog.
func (c *trial) limitedGroup() {
	if !c.subject.repeats() {
		c.serveProduction()
	} else {
		c.serve()
	}

	const failing = "fail no paper"
	long, finish := c.blockingJob()
	backlog := numberedJobs(20)
	p := c.produce(clientURL(c, c.server))
	big := enqueueOptions{Group: "tenant/7, é", GroupLimit: 1}
	c.enqueue(p, "jobs", big, failing)
	c.enqueue(p, "jobs", big, long)
	if c.has(bulkEnqueue) {
		c.enqueue(p, "jobs", big, backlog...)
	} else {
		for _, job := range backlog {
			c.enqueue(p, "jobs", big, job)
		}
	}
	if o := (workerOptions{retry: true, backoff: 1}); c.has(concurrency) {
		o.concurrency = 2
		c.work(o)
	} else {
		c.work(o)
		c.work(o)
	}
	c.awaitEvent("start", long, 1)
	c.await("the retry to be due", func() bool { return c.counts("jobs").Delayed == 0 })
	others := []string{"other 1", "other 2", "other 3"}
	for _, job := range others {
		c.enqueue(p, "jobs", enqueueOptions{Group: "small", GroupLimit: 1}, job)
		c.awaitEvent("end", job, 1)
	}
	if got := len(c.logged("start ")); got != 2+len(others) {
		c.Fatalf("%d jobs started, want the failing one, the long one and those of the other group", got)
	}
	finish()
	c.awaitEvent("end", backlog[len(backlog)-1], 1)
	c.awaitEvent("start", failing, 3)
	for _, w := range c.workers {
		w.signal(syscall.SIGTERM, false)
		c.await("the worker's exit", func() bool { return !w.Running() })
	}
	c.wantOnce(slices.Concat(backlog, others, []string{long})...)
	if d := c.take(); d.Group != big.Group || d.GroupLimit != "1" {
		c.Errorf("the retry has the group %q and the limit %q, want %q and 1", d.Group, d.GroupLimit, big.Group)
	}
	c.drain("jobs") // there is no second copy
}

// groupNames checks the shared test vectors in the job that a handler receives.
func (c *trial) groupNames() {
	c.serve()
	var vectors []struct{ Name, Stored string }
	text, err := os.ReadFile("../../clients/testdata/names.json")
	c.must(err)
	c.must(json.Unmarshal(text, &vectors))
	p := c.produce(patientURL(c.server.Addr))
	c.work(workerOptions{})
	for i, v := range vectors {
		job := fmt.Sprintf("%03d", i)
		c.enqueue(p, "jobs", enqueueOptions{Group: v.Name, Key: v.Name}, job)
		c.awaitEvent("end", job, 1)
		var got delivery
		c.must(json.Unmarshal([]byte(c.logged("start " + jobHash(job))[0]), &got))
		if got.Group != v.Stored || got.Key != v.Stored {
			c.Errorf("the job has the group %q and the key %q, want %q", got.Group, got.Key, v.Stored)
		}
	}
}

func (c *trial) groupOptions() {
	c.serve()
	p := c.produce(patientURL(c.server.Addr))
	for _, limit := range []any{3, "ordered", "none"} {
		c.enqueue(p, "jobs", enqueueOptions{Group: "g", GroupLimit: limit}, "job")
		if got := c.take().GroupLimit; got != fmt.Sprint(limit) {
			c.Errorf("got the limit %q, want %v", got, limit)
		}
	}
	longest := strings.Repeat("q", 250)
	for _, tt := range []struct {
		queue   string
		options enqueueOptions
		says    string
	}{
		{"jobs", enqueueOptions{Group: "g", GroupLimit: -3}, "expected a positive"},
		{"jobs", enqueueOptions{Group: "g", GroupLimit: 1 << 30}, "expected a number"},
		{"jobs", enqueueOptions{GroupLimit: 1}, "group"},
	} {
		if got := c.tryEnqueue(p, tt.queue, tt.options, "job").Error; !strings.Contains(got, tt.says) {
			c.Errorf("%+v raised %q, want %q", tt.options, got, tt.says)
		}
	}
	if got := c.tryEnqueue(p, "jobs", enqueueOptions{Unique: true}, "job", "job").Error; !strings.Contains(got, "expected a key") {
		c.Errorf("adding jobs without a key raised %q", got)
	}
	c.wantQueuesEmpty()
	c.enqueue(p, longest, enqueueOptions{Group: longest, Key: "a,b", GroupLimit: 1}, "job") // options need not fit into the key
	if got := c.counts(longest).Items; got != 1 {
		c.Errorf("the queue with the longest name holds %d jobs, want 1", got)
	}
}

func (c *trial) wantQueuesEmpty() {
	c.Helper()
	var list struct{ Queues []apitypes.Queue }
	c.api("GET", "queues", nil, &list)
	for _, q := range list.Queues {
		if q.Items > 0 {
			c.Errorf("the queue %q holds %d jobs, want none", q.Name, q.Items)
		}
	}
}

// wantResults makes a call, whose results must match the pattern. They are separated by spaces.
func (c *trial) wantResults(p *producerProcess, o enqueueOptions, pattern string, jobs ...string) {
	c.Helper()
	result := c.enqueue(p, "jobs", o, jobs...)
	var got []string
	for i := range result.IDs {
		got = append(got, result.id(i))
	}
	if !regexp.MustCompile("^(" + pattern + ")$").MatchString(strings.Join(got, " ")) {
		c.Errorf("%+v: got %.200s, want %s", o, strings.Join(got, " "), pattern)
	}
}

func (c *trial) jobKeys() {
	c.serve()
	p := c.produce(patientURL(c.server.Addr))
	const key = "user/9, é"
	unique, cancel := enqueueOptions{Key: key, Unique: true}, enqueueOptions{Key: key, Cancel: true}
	c.wantResults(p, unique, `true( false){1000}( false){99}`, numberedJobs(1100)...) // more than one chunk
	c.wantResults(p, unique, "false", "dropped")
	c.enqueue(p, "jobs", enqueueOptions{Key: key, Delay: 3600}, "later")
	c.enqueue(p, "jobs", enqueueOptions{Key: key}, "replaced", "last")
	if d := c.take(); d.Body != "last" || d.Key != key {
		c.Errorf("got %+v, want the last job", d)
	}
	c.wantResults(p, unique, "true", "after the ack")
	c.wantResults(p, cancel, "true", "")
	c.wantResults(p, cancel, "false", "")
	c.wantItems(0)

	c.set("max_items", 1)
	c.put("jobs", "job")
	if got := c.tryEnqueue(p, "jobs", unique, "job"); !strings.Contains(got.Error, "full") {
		c.Errorf("a full queue gave %s and the error %q", got.IDs, got.Error)
	}
}

// repeatedKeyedCalls loses the first response to each call. Before the client can resend it, the key's job changes.
func (c *trial) repeatedKeyedCalls() {
	c.serve()
	var meanwhile atomic.Pointer[string]
	proxy := c.proxy(func(response bool, chunk []byte) bool {
		if !response || !strings.HasPrefix(string(chunk), "HD") {
			return true
		}
		commands := meanwhile.Swap(nil)
		if commands != nil {
			c.server.Talk(c, *commands+"quit\r\n")
		}
		return commands == nil
	})
	p := c.produce(patientURL(proxy.address))
	const newer = "set jobs/key=k 0 0 5\r\nnewer\r\n"
	for _, commands := range []string{"", "delete jobs/key=k\r\n"} {
		c.server.Talk(c, "delete jobs/key=k\r\nquit\r\n")
		meanwhile.Store(&commands)
		c.wantResults(p, enqueueOptions{Key: "k", Unique: true}, "true", "job")
	}
	c.wantItems(0)

	meanwhile.Store(new(newer))
	c.wantResults(p, enqueueOptions{Key: "k"}, "null", "older")
	if got := c.take().Body; got != "newer" {
		c.Errorf("got the job %q, want the newer one", got)
	}

	c.enqueue(p, "jobs", enqueueOptions{Key: "k"}, "older")
	meanwhile.Store(new(newer))
	if got := c.tryEnqueue(p, "jobs", enqueueOptions{Key: "k", Cancel: true}, ""); !strings.Contains(strings.ToLower(got.Error), "unknown") {
		c.Errorf("the cancellation gave %s and the error %q, want an unknown outcome", got.IDs, got.Error)
	}
	c.wantItems(1)
}
