//go:build e2e

package workers

import (
	"bytes"
	"crypto/rand"
	"encoding/json"
	"net/http"
	"net/url"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/harness"
	"qserver/internal/apitypes"
)

// waitLimit bounds every wait. It covers a framework's boot on a loaded machine.
const waitLimit = 2 * harness.Timeout

// shortLimit is the lease or timeout, in seconds, of a scenario that has to wait for it. A worker extends a lease after a third
// of it, so a busy machine may delay any process by two seconds.
const shortLimit = 3

// pastShortLimit is a time after which a lease or timeout of shortLimit has ended.
const pastShortLimit = shortLimit*time.Second + 500*time.Millisecond

// trial is one run of a scenario against a subject. Unless a method takes a queue, it uses "jobs".
type trial struct {
	*testing.T
	subject subject
	server  *harness.Process
	encoder *jobEncoder // nil unless the subject is a framework
	log     string      // the handlers' TEST_LOG
	workers []*workerProcess
}

func newTrial(t *testing.T, s subject) *trial {
	return &trial{T: t, subject: s, log: filepath.Join(t.TempDir(), "log")}
}

// settle gives the workers time for a step that the test cannot observe, such as handling a signal.
func (c *trial) settle() { time.Sleep(time.Second) }

// newServer starts a server that keeps its addresses across restarts.
func (c *trial) newServer(args ...string) *harness.Process {
	c.Helper()
	s := &harness.Process{T: c.T, Program: []string{harness.Binary(c)}, Dir: c.TempDir(), Addr: harness.FreeAddress(c),
		Args: append([]string{"-admin", harness.FreeAddress(c), "-drain", "0s"}, args...)}
	s.Start()
	return s
}

// serve starts the trial's server.
func (c *trial) serve(args ...string) {
	c.Helper()
	c.server = c.newServer(append(args, "-sync", "never")...)
}

const patientOptions = "timeout=50&retry=50"

// patientURL returns a URL whose timeouts a loaded machine does not reach.
func patientURL(hosts ...string) string {
	return "qserver://" + strings.Join(hosts, ",") + "?" + patientOptions
}

// await polls a condition, and supervises the workers meanwhile.
func (c *trial) await(what string, done func() bool) {
	c.Helper()
	for start := time.Now(); !done(); time.Sleep(min(10*time.Millisecond+time.Since(start)/20, time.Second)) {
		if time.Since(start) > waitLimit {
			c.Fatalf("timed out waiting for %s", what)
		}
		for _, w := range c.workers {
			w.supervise(what)
		}
	}
}

// api calls the HTTP API, and retries while a cluster has no leader. A 404 leaves response unchanged.
func (c *trial) api(method, path string, body, response any) {
	c.Helper()
	text, err := json.Marshal(body)
	c.must(err)
	c.await(method+" "+path, func() bool {
		r, err := http.NewRequestWithContext(c.Context(), method, c.server.URL("/api/v1/"+path), bytes.NewReader(text))
		c.must(err)
		client := http.DefaultClient // it keeps connections open, which makes polling cheaper
		if c.server.Production != nil {
			client = c.server.HTTPClient()
		} else {
			r.SetBasicAuth("ann", annPassword)
		}
		got, err := client.Do(r)
		if err != nil {
			return false
		}
		defer got.Body.Close()
		if got.StatusCode < 300 {
			return json.NewDecoder(got.Body).Decode(&response) == nil
		}
		if got.StatusCode < 500 && got.StatusCode != http.StatusNotFound {
			c.Fatalf("%s %s: %s", method, path, got.Status)
		}
		return got.StatusCode == http.StatusNotFound
	})
}

func (c *trial) must(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

func (c *trial) set(setting string, value any) {
	c.Helper()
	c.api("PATCH", "queues/jobs/settings", map[string]any{setting: value}, nil)
}

// put enqueues jobs in the subject's encoding, without starting a producer.
func (c *trial) put(queue string, jobs ...string) {
	c.Helper()
	for _, job := range jobs {
		c.putRaw(queue, c.encode(queue, job))
	}
}

func (c *trial) putRaw(queue, body string) {
	c.Helper()
	c.api("POST", "queues/"+url.PathEscape(queue)+"/messages", apitypes.NewMessage{Base64: []byte(body), Dedup: rand.Text()}, nil)
}

func (c *trial) counts(queue string) (q apitypes.Queue) {
	c.Helper()
	c.api("GET", "queues/"+url.PathEscape(queue), nil, &q)
	return q
}

func (c *trial) messages(state string) []apitypes.Message {
	c.Helper()
	var list struct{ Messages []apitypes.Message }
	c.api("GET", "queues/jobs/messages?state="+state, nil, &list)
	return list.Messages
}

// drain waits until a queue holds nothing but dead letters, and returns its counts.
func (c *trial) drain(queue string) (q apitypes.Queue) {
	c.Helper()
	c.await("an ack or failure of every job in "+queue, func() bool {
		q = c.counts(queue)
		return q.Items == 0
	})
	return q
}

// wantAcked waits until the queue is empty. Each of these jobs must have run once, to its end.
func (c *trial) wantAcked(queue string, jobs ...string) {
	c.Helper()
	if c.drain(queue).Dead > 0 {
		c.Fatalf("jobs failed: %+.300v", c.messages("dead"))
	}
	c.wantOnce(jobs...)
}

// wantDead waits until the queue is empty. Its dead letters' reasons must match these patterns, in any order.
func (c *trial) wantDead(patterns ...string) (reasons []string) {
	c.Helper()
	c.drain("jobs")
	for _, m := range c.messages("dead") {
		reasons = append(reasons, m.Error)
	}
	for _, pattern := range patterns {
		if len(reasons) != len(patterns) || !regexp.MustCompile(pattern).MatchString(strings.Join(reasons, "\n")) {
			c.Fatalf("the dead letters' reasons are %.300q, want %q", reasons, patterns)
		}
	}
	return reasons
}
