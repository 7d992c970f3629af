//go:build e2e

package workers

import (
	"bufio"
	"fmt"
	"net"
	"os/exec"
	"regexp"
	"strings"
	"sync/atomic"
	"time"

	"qserver/e2e/support/harness"
)

var storedResponse = regexp.MustCompile(`(?m)^HD c\d`)

func (c *trial) wantItems(want int) {
	c.Helper()
	if got := c.counts("jobs").Items; got != int64(want) {
		c.Errorf("the queue holds %d jobs, want %d", got, want)
	}
}

// repeatedEnqueue passes a closed port and a node without a leader, and then loses the response.
func (c *trial) repeatedEnqueue() {
	c.serve()
	var lost atomic.Bool
	proxy := c.proxy(func(response bool, chunk []byte) bool {
		return !response || !storedResponse.Match(chunk) || lost.Swap(true)
	})
	p := c.produce(patientURL(harness.FreeAddress(c), c.leaderless(), proxy.address))
	c.enqueue(p, "jobs", enqueueOptions{}, "job")
	if c.wantItems(1); !lost.Load() {
		c.Error("the proxy saw no response to drop")
	}
	c.server.Stop()
	c.server.Start()
	c.enqueue(p, "jobs", enqueueOptions{Delay: 3600}, "job") // another call is no duplicate
	c.wantItems(2)
	c.wantDelayed(time.Hour)
	if c.has(bulkEnqueue) {
		lost.Store(false)
		c.enqueue(p, "jobs", enqueueOptions{}, "job", "job", "job")
		c.wantItems(5)
	}
}

func (c *trial) unknownOutcome() {
	c.serve()
	proxy := c.proxy(func(response bool, chunk []byte) bool { return !response || !storedResponse.Match(chunk) })
	p := c.produce(fmt.Sprintf("qserver://%s?timeout=50&retry=%d", proxy.address, shortLimit))
	got := c.tryEnqueue(p, "jobs", enqueueOptions{}, "job")
	if items := c.counts("jobs").Items; items == 0 {
		c.Errorf("the job was not sent: %s", got.Error)
	} else if items > 1 || !strings.Contains(strings.ToLower(got.Error), "unknown") {
		c.Errorf("got %d jobs and the error %q, want one job and an unknown outcome", items, got.Error)
	}
}

func (c *trial) refusedEnqueue() {
	c.serve("-max-item-size", "64KiB")
	p := c.produce(patientURL(c.server.Addr))
	c.wantRaised(p, "large", strings.Repeat("x", 70_000))
	c.api("POST", "queues/jobs/pause", map[string]string{"what": "enqueue"}, nil)
	c.wantRaised(p, "full|paused", "job")
	c.api("POST", "queues/jobs/resume", struct{}{}, nil)
	c.set("max_items", 1)
	c.enqueue(p, "jobs", enqueueOptions{}, "job")
	c.wantRaised(p, "full|paused", "job")
	c.wantItems(1)
	if c.has(bulkEnqueue) {
		c.set("max_items", 3)
		c.wantRaised(p, "full|paused", numberedJobs(5)...)
		c.wantItems(3)
	}
}

// wrongServer enqueues to the HTTP port, and to memcached and another cache, which would confirm the command.
func (c *trial) wrongServer() {
	c.serve()
	c.wantRaised(c.produce("qserver://"+c.server.HTTP+"?timeout=50&retry=0"), "memcached port", "job")

	address := harness.FreeAddress(c)
	host, port, _ := net.SplitHostPort(address)
	c.spawn(exec.Command(harness.Need(c.T, "memcached", "-V", "", "memcached"), "-u", "nobody", "-l", host, "-p", port))
	c.wantRaised(c.produce(patientURL(address)), "not qserver", "job")

	cache, err := net.Listen("tcp", "127.0.0.1:0") // it ignores the argument of stats
	c.must(err)
	defer cache.Close()
	responses := map[string]string{"stats": "STAT pid 1\r\nEND\r\n", "version": "VERSION 3.0.0\r\n", "ms": "HD c1\r\n"}
	go func() {
		for conn, err := cache.Accept(); err == nil; conn, err = cache.Accept() {
			go func() {
				defer conn.Close()
				for lines := bufio.NewScanner(conn); lines.Scan(); {
					verb, _, _ := strings.Cut(lines.Text(), " ")
					fmt.Fprint(conn, responses[verb])
				}
			}()
		}
	}()
	c.wantRaised(c.produce("qserver://"+cache.Addr().String()+"?timeout=50&retry=0"), "STAT pid|not qserver", "job")
}

// noKeyOptions uses a server that takes options only in the flag L. Ruby puts them in the key, where they would be a part of the queue's name.
func (c *trial) noKeyOptions() {
	c.serve("-key-options", "off")
	w, p := c.work(workerOptions{}), c.produce(patientURL(c.server.Addr))
	if strings.HasPrefix(c.subject.name, "ruby") {
		w.stopping = true
		c.wantRaised(p, "-key-options off", "job")
		c.await("the worker's error", func() bool { return strings.Contains(w.Output(), "-key-options off") && !w.Running() })
		return
	}
	c.enqueue(p, "jobs", enqueueOptions{Delay: 1}, "job")
	c.wantAcked("jobs", "job")
	c.enqueue(p, "jobs", enqueueOptions{Delay: 3600}, "later")
	c.wantDelayed(time.Hour)
}

// pipelinedBulk delays each chunk of responses. A client that awaits each response gets one chunk per job.
func (c *trial) pipelinedBulk() {
	c.serve()
	var chunks atomic.Int64
	proxy := c.proxy(func(response bool, _ []byte) bool {
		if response {
			chunks.Add(1)
			time.Sleep(10 * time.Millisecond)
		}
		return true
	})
	jobs := numberedJobs(1100)
	result := c.enqueue(c.produce(patientURL(proxy.address)), "jobs", enqueueOptions{}, jobs...)
	if c.wantItems(len(jobs)); int(chunks.Load()) >= len(jobs) {
		c.Errorf("%d jobs took %d round trips", len(jobs), chunks.Load())
	}
	if !c.subject.framework {
		for i, m := range c.messages("ready") {
			if len(result.IDs) != len(jobs) || result.id(i) != fmt.Sprint(m.ID) {
				c.Fatalf("ID %d of %d is %q, want %d", i, len(result.IDs), result.id(i), m.ID)
			}
		}
	}
	c.work(workerOptions{})
	for done := 100; done < len(jobs); done += 100 { // each step has its own time limit
		c.await("more acks", func() bool { return c.counts("jobs").AckedTotal >= int64(done) })
	}
	c.wantAcked("jobs")
	c.wantOrder(jobs...)
}

func (c *trial) optionsOfEnqueue() {
	c.serve()
	c.set("dedup_window", "1h")
	p := c.produce(patientURL(c.server.Addr))
	const ttl = 40 * 24 * time.Hour // memcached reads more than 30 days as a Unix time
	options := enqueueOptions{TTL: int(ttl.Seconds()), Priority: new(0), Dedup: "order-1", Trace: "request-7"}
	id := c.enqueue(p, "jobs", options, "job").id(0)
	if got := c.enqueue(p, "jobs", options, "duplicate").id(0); got != "null" {
		c.Errorf("a duplicate got the ID %q, want null", got)
	}
	for _, queue := range []string{"", "jobs/pri=1", "jobs 1", "jobs\r\nmn", strings.Repeat("x", 251)} {
		if c.tryEnqueue(p, queue, enqueueOptions{}, "job").Error == "" {
			c.Errorf("the queue name %q was accepted", queue)
		}
	}
	if got := c.tryEnqueue(p, "jobs", enqueueOptions{Delay: 60, TTL: 60}, "job").Error; !strings.Contains(got, "must exceed the delay") {
		c.Errorf("a job that would expire during its delay raised %q", got)
	}
	ready := c.messages("ready")
	if len(ready) != 1 {
		c.Fatalf("%d jobs are ready, want 1", len(ready))
	}
	if m := ready[0]; fmt.Sprint(m.ID) != id || m.Priority != 0 || m.Trace != options.Trace || (time.Until(m.Expires)-ttl).Abs() > time.Hour {
		c.Errorf("got %+v, want ID %s and %+v", m, id, options)
	}
	isOldServer := strings.HasSuffix(harness.Binary(c.T), harness.PreviousRelease()) // see TestAcrossReleases
	if !ready[0].DeleteAtExpiry && !isOldServer {
		c.Error("the job is not marked to be deleted at its expiry")
	}
	for _, trace := range []string{"a/delay=60", "a,delay=60", "a T1"} { // rejected, or stored unchanged
		if c.tryEnqueue(p, "jobs", enqueueOptions{Trace: trace}, "job").Error == "" {
			if ready = c.messages("ready"); ready[len(ready)-1].Trace != trace {
				c.Errorf("the trace %q altered the command", trace)
			}
		}
	}
}

func everyByte() string {
	b := make([]byte, 256)
	for i := range b {
		b[i] = byte(i)
	}
	return string(b)
}

func (c *trial) anyBody() {
	c.serve()
	const queue = "仕事é"
	jobs := []string{"", "0", " a\r\nEND\r\nMN\r\n", "\x00\"\\ 日本語 🎉", strings.Repeat("large ", 400_000)}
	if !c.subject.framework {
		jobs = append(jobs, strings.Repeat(everyByte(), 64<<20/256)) // the default -max-item-size
	}
	p := c.produce(patientURL(c.server.Addr))
	c.work(workerOptions{queues: []string{queue}})
	for _, job := range jobs {
		c.enqueue(p, queue, enqueueOptions{}, job)
	}
	c.wantAcked(queue, jobs...)
}

// otherLanguages uses bodies that a memcached library would compress.
func (c *trial) otherLanguages() {
	c.serve()
	var jobs []string
	for _, s := range subjects {
		if s.in(onClients) {
			job := s.name + strings.Repeat(everyByte(), 100)
			c.enqueue(c.produceAs(s, patientURL(c.server.Addr)), "jobs", enqueueOptions{}, job)
			jobs = append(jobs, job)
		}
	}
	for i, m := range c.messages("ready") {
		if m.Flags != 0 || m.Size != len(jobs[i]) {
			c.Errorf("the job %.8q was stored with flags %d and %d bytes", jobs[i], m.Flags, m.Size)
		}
	}
	c.work(workerOptions{})
	c.wantAcked("jobs", jobs...)
}
