//go:build e2e

package workers

import (
	"encoding/json"
	"os"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"qserver/e2e/support/harness"
)

type producerProcess struct {
	*harness.Process
	stdin    *os.File
	requests int
}

type enqueueOptions struct {
	Delay    int    `json:"delay,omitempty"`
	At       int64  `json:"at,omitempty"`
	TTL      int    `json:"ttl,omitempty"`
	Priority *int   `json:"priority,omitempty"`
	Dedup    string `json:"dedup,omitempty"`
	Trace    string `json:"trace,omitempty"`

	Group      string `json:"group,omitempty"`
	GroupLimit any    `json:"group_limit,omitempty"`
	Key        string `json:"key,omitempty"`
	Unique     bool   `json:"unique,omitempty"`
	Cancel     bool   `json:"cancel,omitempty"`

	Batch       string `json:"batch,omitempty"`
	CancelBatch bool   `json:"cancel_batch,omitempty"`
	BatchInfo   bool   `json:"batch_info,omitempty"`
}

type enqueueResult struct {
	IDs   []json.RawMessage
	Error string
}

// id returns the ID of the ith job as text: "null" for a duplicate, and "" if it is missing.
func (r enqueueResult) id(i int) string {
	if i >= len(r.IDs) {
		return ""
	}
	return strings.Trim(string(r.IDs[i]), `"`)
}

func (c *trial) produce(url string) *producerProcess { return c.produceAs(c.subject, url) }

func (c *trial) produceAs(s subject, url string) *producerProcess {
	c.Helper()
	cmd := s.producer(c.T, url)
	r, w, err := os.Pipe()
	c.must(err)
	defer r.Close()
	c.Cleanup(func() { w.Close() })
	cmd.Stdin = r
	return &producerProcess{Process: c.spawn(cmd), stdin: w}
}

var producerResponse = regexp.MustCompile(`(?m)^\{.*\n`)

// tryEnqueue makes one call in the producer, which is a bulk call if there are several jobs.
func (c *trial) tryEnqueue(p *producerProcess, queue string, o enqueueOptions, jobs ...string) (result enqueueResult) {
	c.Helper()
	var bodies [][]byte
	for _, job := range jobs {
		bodies = append(bodies, []byte(job))
	}
	p.requests++
	p.stdin.SetWriteDeadline(time.Now().Add(waitLimit))
	c.must(json.NewEncoder(p.stdin).Encode(map[string]any{"queue": queue, "bodies": bodies, "bulk": len(jobs) > 1, "options": o}))
	var responses []string
	c.await("the producer's response", func() bool {
		running := p.Running()
		responses = producerResponse.FindAllString(p.Output(), -1)
		return len(responses) >= p.requests || !running
	})
	if len(responses) < p.requests {
		c.Fatalf("the producer ended: %v", p.Cmd.ProcessState)
	}
	c.must(json.Unmarshal([]byte(responses[p.requests-1]), &result))
	return result
}

// enqueue is tryEnqueue for a call that must succeed.
func (c *trial) enqueue(p *producerProcess, queue string, o enqueueOptions, jobs ...string) enqueueResult {
	c.Helper()
	result := c.tryEnqueue(p, queue, o, jobs...)
	if result.Error != "" {
		c.Fatalf("enqueue: %.1000s", result.Error)
	}
	return result
}

// wantRaised makes a call that must raise an error that matches the pattern.
func (c *trial) wantRaised(p *producerProcess, pattern string, jobs ...string) {
	c.Helper()
	if got := c.tryEnqueue(p, "jobs", enqueueOptions{}, jobs...).Error; !regexp.MustCompile("(?i)" + pattern).MatchString(got) {
		c.Errorf("enqueue raised %.500q, want %q", got, pattern)
	}
}

// jobEncoder is a framework's producer with a scratch server. Scenarios share it, which saves each a boot of the framework.
type jobEncoder struct {
	mu       sync.Mutex
	address  string
	producer *producerProcess
}

func newJobEncoder(t *testing.T, s subject) *jobEncoder {
	c := newTrial(t, s)
	c.serve()
	return &jobEncoder{address: c.server.Addr, producer: c.produce(patientURL(c.server.Addr))}
}

// encode returns the message body that the subject's producer makes of a job.
func (c *trial) encode(queue, job string) string {
	c.Helper()
	if c.encoder == nil {
		return job
	}
	c.encoder.mu.Lock()
	defer c.encoder.mu.Unlock()
	c.enqueue(c.encoder.producer, queue, enqueueOptions{}, job)
	conn := harness.MustDial(c, c.encoder.address)
	defer conn.Close()
	body, ok := conn.Take(queue)
	if !ok {
		c.Fatalf("the producer stored nothing in %s", queue)
	}
	conn.Do("delete "+queue+"\r\n", "DELETED")
	return body
}
