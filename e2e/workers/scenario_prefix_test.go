//go:build e2e

package workers

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"sync/atomic"

	"qserver/e2e/support/harness"
	"qserver/internal/apitypes"
)

// serveShared starts a server on which bob may use only the queues shop.*, and another application has a job in "jobs".
func (c *trial) serveShared() {
	users := c.authFile()
	harness.MustRun(c, "passwd", "-rights", "all=shop.*", users, "bob")
	c.serve("-auth-file", users)
	c.putRaw("jobs", "of another application")
}

func shopURL(address string) string {
	return patientURL(withLogin("bob", "s3cret", address)) + "&prefix=shop%2E"
}

// wantIsolated checks that no command has named a queue outside the prefix, and that no queue has the prefix twice.
func (c *trial) wantIsolated() {
	c.Helper()
	login := "ann " + annPassword
	stats := c.server.Talk(c, fmt.Sprintf("set login 0 0 %d\r\n%s\r\nstats\r\nquit\r\n", len(login), login))
	if !strings.Contains(stats, "STAT cmd_denied 0\r\n") {
		c.Errorf("commands were denied; the server logged:\n%s", c.server.Output())
	}
	var list struct{ Queues []apitypes.Queue }
	c.api("GET", "queues", nil, &list)
	for _, q := range list.Queues {
		if strings.HasPrefix(q.Name, "shop.shop.") {
			c.Errorf("the queue %s has the prefix twice", q.Name)
		}
	}
	if q := c.counts("jobs"); q.Ready != 1 {
		c.Errorf("the other application's queue has %+v, want its one job", q.Counts)
	}
}

var prefixedExtension = regexp.MustCompile(`mg shop\.jobs\S* T\d`)

// prefixedWorker covers each process that talks to the server: producer, worker and lease keeper. Symfony retries by enqueueing.
func (c *trial) prefixedWorker() {
	c.serveShared()
	var extended atomic.Bool
	proxy := c.proxy(func(response bool, chunk []byte) bool {
		if !response && prefixedExtension.Match(chunk) {
			extended.Store(true)
		}
		return true
	})
	p := c.produce(shopURL(proxy.address))
	job, finish := c.blockingJob()
	c.enqueue(p, "jobs", enqueueOptions{}, job)
	c.work(workerOptions{url: shopURL(proxy.address), queues: []string{"high", "jobs"}, lease: 6, backoff: 1, retry: true})
	c.awaitEvent("start", job, 1)
	c.await("an extension of the lease", extended.Load)
	finish()
	urgent := []string{"urgent"}
	if c.has(bulkEnqueue) {
		urgent = append(urgent, "another")
	}
	c.enqueue(p, "high", enqueueOptions{}, urgent...)
	for _, job := range urgent {
		c.awaitEvent("end", job, 1)
	}
	c.drain("shop.high")
	c.drain("shop.jobs")

	const failing = "fail no paper"
	c.enqueue(p, "jobs", enqueueOptions{}, failing)
	c.awaitEvent("start", failing, 2)
	if !c.subject.framework {
		var got struct{ Queue string }
		if c.must(json.Unmarshal([]byte(c.logged("start " + jobHash(failing))[0]), &got)); got.Queue != "jobs" {
			c.Errorf("the handler got the queue %q, want jobs", got.Queue)
		}
	}
	c.wantIsolated()
}

func (c *trial) prefixedNames() {
	c.serveShared()
	p := c.produce(shopURL(c.server.Addr))
	unique := enqueueOptions{Key: "k", Unique: true}
	c.wantResults(p, unique, "true", "job")
	c.wantResults(p, unique, "false false", "job", "job")
	c.wantResults(p, enqueueOptions{Key: "k", Cancel: true}, "true", "")

	longest := strings.Repeat("é", 122) + "q" // 250 bytes with the prefix
	for queue, stored := range map[string]string{"{a}": "shop.a", "b|#|": "shop.b", "仕事,a": "shop.仕事,a", longest: "shop." + longest} {
		if c.enqueue(p, queue, enqueueOptions{}, "job"); c.counts(stored).Ready != 1 {
			c.Errorf("the job for %s is not in %s", queue, stored)
		}
	}
	for queue, want := range map[string]string{longest + "q": "expected at most 245 bytes after the prefix shop.", "": "queue", "a/b": "queue"} {
		if got := c.tryEnqueue(p, queue, enqueueOptions{}, "job").Error; !strings.Contains(got, want) {
			c.Errorf("the queue %q raised %q, want %q", queue, got, want)
		}
	}

	for want, o := range map[string]workerOptions{
		"bad prefix: expected": {url: shopURL(c.server.Addr) + "*"},
		"at most 245 bytes":    {url: shopURL(c.server.Addr), queues: []string{"jobs", longest + "q"}},
	} {
		w := c.work(o)
		w.stopping = true
		c.await("the worker's exit", func() bool { return !w.Running() })
		if w.Cmd.ProcessState.ExitCode() <= 0 || !strings.Contains(w.Output(), want) {
			c.Errorf("the worker ended with %v, want the error %q", w.Cmd.ProcessState, want)
		}
	}
	c.wantIsolated()
}
