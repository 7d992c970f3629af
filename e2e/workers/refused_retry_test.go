//go:build e2e

package workers

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testdisk"
	"qserver/e2e/support/testmode"
)

// refusal is a cause for which the server refuses the enqueues of the user bob.
type refusal struct {
	name   string
	reason string // the text that must explain it, or empty if a retry is exempt

	// serve starts a server that has this message, and refuses further ones. If it returns a function, that ends the
	// refusals, and must be called before messages can be listed.
	serve func(c *trial, body string) (end func())
}

var refusals = []refusal{
	{"permission", "lacks the right put", (*trial).serveWithoutPut},
	{"full queue", "", (*trial).serveFullQueue},
	{"full disk", "disk full", (*trial).serveOnFullDisk},
}

// putInGroup enqueues a body of retriedJobBody in the group that it names.
func (c *trial) putInGroup(body string) {
	c.api("POST", "queues/jobs/messages", map[string]string{"body": body, "group": "g"}, nil)
}

func (c *trial) serveWithoutPut(body string) (end func()) {
	users := c.authFile()
	harness.MustRun(c, "passwd", "-rights", "take=jobs", users, "bob")
	c.serve("-auth-file", users)
	c.putInGroup(body)
	return nil
}

func (c *trial) serveFullQueue(body string) (end func()) {
	c.serve("-auth-file", c.authFile())
	c.putInGroup(body)
	c.set("max_items", 1)
	return nil
}

func (c *trial) serveOnFullDisk(body string) (end func()) {
	const size = 64 << 20
	disk, resize := testdisk.Small(c, size)
	c.serve("-auth-file", c.authFile(), "-data", filepath.Join(disk, "data"))
	c.putInGroup(body)

	awaitReply := func(want string) {
		c.await("the reply "+want, func() bool {
			const commands = "set login 0 0 10\r\nbob s3cret\r\nset probe 0 0 1\r\nx\r\nquit\r\n"
			return strings.HasSuffix(c.server.Talk(c, commands), want+"\r\n")
		})
	}
	os.WriteFile(filepath.Join(disk, "ballast"), make([]byte, size), 0o600) // fails once the disk is full
	awaitReply("(disk full)")

	return func() {
		resize(16 * size)
		awaitReply("STORED")
	}
}

// forEachFramework runs a parallel subtest for each version of each framework.
func forEachFramework(t *testing.T, test func(t *testing.T, s subject, framework string)) {
	for _, s := range subjects {
		if !s.framework {
			continue
		}
		t.Run(s.name, func(t *testing.T) {
			if s.repeats() {
				testmode.NeedFull(t)
			}
			t.Parallel()
			framework, _, _ := strings.Cut(s.name, "-")
			test(t, s, framework)
		})
	}
}

func TestRefusedRetry(t *testing.T) {
	t.Parallel()
	forEachFramework(t, func(t *testing.T, s subject, framework string) {
		body := retriedJobBody(t, s)
		for _, cause := range refusals {
			t.Run(cause.name, func(t *testing.T) {
				t.Parallel()
				newTrial(t, s).refusedRetry(framework, cause, body)
			})
		}
	})
}

const retriedJob = "fail on purpose"

// retriedJobBody returns the message of a failing job that the framework retries in its own way.
func retriedJobBody(t *testing.T, s subject) string {
	c := newTrial(t, s)
	c.serve()
	c.enqueue(c.produce(patientURL(c.server.Addr)), "jobs", enqueueOptions{Group: "g", GroupLimit: 1}, retriedJob)
	return c.take().Body
}

// refusedRetry runs a job that has three attempts, ten minutes apart. It skips each wait.
func (c *trial) refusedRetry(framework string, cause refusal, body string) {
	const wait = 10 * time.Minute
	endRefusals := cause.serve(c, body)

	url := patientURL(withLogin("bob", "s3cret", c.server.Addr))
	cmd := c.subject.worker(c.T, workerOptions{url: url, queues: []string{"jobs"}, lease: 600})
	cmd.Env = append(cmd.Env, "RETRIES=2", "RETRY_DELAY=600000")
	reason, refused := "^RetryRefused: .*"+cause.reason+"(?s:.*)on purpose", cause.reason != ""
	if !refused {
		reason = ""
	}
	if framework == "laravel" { // it releases the same message, so there is nothing to refuse
		cmd.Args = append(cmd.Args, "--tries=3", "--backoff=600,1200")
		reason = "^RuntimeException: on purpose"
	}
	start := time.Now()
	worker := c.spawn(cmd)

	c.awaitFailedAttempt(1)
	if endRefusals != nil {
		endRefusals()
		refused = false
	}
	c.wantDelayedRetry(start, wait, reason)
	c.skipBackoff()

	c.awaitFailedAttempt(2)
	if refused {
		c.wantDelayedRetry(start, 2*wait, "on purpose")
	} else {
		c.wantDelayedRetry(start, wait, "")
	}
	c.skipBackoff()

	c.awaitFailedAttempt(3)
	if q := c.counts("jobs"); q.Items != 0 {
		c.Fatalf("after the last of 3 attempts %d jobs are still waiting, want only a dead letter", q.Items)
	}
	c.wantDead("^Runtime.*on purpose")
	if framework != "laravel" && cause.reason != "" {
		c.await("the worker to log "+cause.reason, func() bool { return strings.Contains(worker.Output(), cause.reason) })
	}
}

func (c *trial) awaitFailedAttempt(attempt int) {
	c.Helper()
	c.awaitEvent("start", retriedJob, attempt)
	c.await("the attempt's result", func() bool { return c.counts("jobs").Reserved == 0 })
}

// wantDelayedRetry checks that the only message is due no sooner than about wait after start, and that its error matches reason.
func (c *trial) wantDelayedRetry(start time.Time, wait time.Duration, reason string) {
	c.Helper()
	delayed := c.messages("delayed")
	if len(delayed) != 1 {
		c.Fatalf("%d messages are delayed, want 1", len(delayed))
	}

	if got := delayed[0].Due.Sub(start); got < wait*3/4 { // Symfony adds jitter
		c.Errorf("the job waits %v, want about %v or more", got, wait)
	}
	if got := delayed[0].Error; !regexp.MustCompile(reason).MatchString(got) {
		c.Errorf("the job's error is %.300q, want %q", got, reason)
	}
}

func (c *trial) skipBackoff() {
	c.Helper()
	c.api("POST", "queues/jobs/actions", map[string]any{"do": "redrive", "state": "delayed"}, nil)
}
