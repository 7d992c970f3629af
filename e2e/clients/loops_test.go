//go:build e2e

package clients

import (
	"encoding/json"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// exampleJob is the job that each worker example enqueues and completes itself.
const exampleJob = "ann@example.com"

// phpJSONFlags marks a value that PHP's Memcached decodes as JSON.
const phpJSONFlags = 6

// manualLoops are the manual's worker loops for memcached libraries. Changes are pairs of old and new text.
var manualLoops = []struct {
	name, page, marker string
	setup              []string // the changes that make an excerpt a program
	noEnqueue          []string // the changes that leave only the worker
	json               bool     // jobs are JSON objects
	ownFailures        int      // failing jobs that the example enqueues
	noError            bool     // it reports failures without their errors
}{
	{name: "PHP Memcached", page: "README.md", marker: "new Memcached(", json: true, ownFailures: 1,
		noEnqueue: []string{"$queue->set('mail/dedup=", "// "}},
	{name: "PHP Memcached binary", page: "README.md", marker: "new Memcached(", json: true, ownFailures: 1,
		setup: []string{"new Memcached();", "new Memcached(); $queue->setOption(Memcached::OPT_BINARY_PROTOCOL, true);",
			"// A refused get", "$queue->set('mail/setname', 'mailer') or exit(1); //"}, // as docs/clients.md advises
		noEnqueue: []string{"$queue->set('mail/dedup=", "// "}},
	{name: "PHP Memcached sharded", page: "docs/proxies.md", marker: "new Memcached(",
		setup:     []string{"$queue = ", phpWork + "$queue = ", "10.0.0.1", "127.0.0.1", "10.0.0.2", "127.0.0.1"},
		noEnqueue: []string{"$queue->setByKey('mail', 'mail/pri=", "// "}},
	{name: "PHP Memcache", page: "docs/other-clients.md", marker: "new Memcache(",
		noEnqueue: []string{"$queue->set('mail',", "// "}},
	{name: "pymemcache", page: "docs/clients.md", marker: "pymemcache",
		noEnqueue: []string{"if not queue.set(", "if False: # "}},
	{name: "pymemcache pooled", page: "docs/other-clients.md", marker: "PooledClient",
		noEnqueue: []string{"if not queue.set(", "if False: # "}},
	{name: "gomemcache", page: "docs/other-clients.md", marker: "gomemcache",
		noEnqueue: []string{"err := queue.Set(", "err := error(nil); err != nil { // "}},
	{name: "Dalli", page: "docs/other-clients.md", marker: "Dalli",
		noEnqueue: []string{`queue.set("mail/dedup=`, "# "}},
	{name: "memjs", page: "docs/other-clients.md", marker: "memjs",
		noEnqueue: []string{"queue.set('mail',", "Promise.resolve() // "}},
	{name: "Cache::Memcached", page: "docs/other-clients.md", marker: "use Cache::Memcached;", noError: true,
		noEnqueue: []string{"$queue->set('mail',", "# "}},
	{name: "Cache::Memcached::Fast", page: "docs/other-clients.md", marker: "use Cache::Memcached::Fast;", noError: true,
		noEnqueue: []string{"$queue->set('mail',", "# "}},
	{name: "Memcached::libmemcached", page: "docs/other-clients.md", marker: "use Memcached::libmemcached;", noError: true,
		noEnqueue: []string{"$queue->memcached_set('mail',", "# "}},
}

// phpWork defines the function that the excerpt of docs/proxies.md calls.
const phpWork = `<?php function work($to) { str_contains($to, '@') or throw new Exception("no address: $to"); echo "mail to $to\n"; }`

// TestLoopsSurviveFailingJobs runs the manual's worker loops on a queue in which every other job throws.
func TestLoopsSurviveFailingJobs(t *testing.T) {
	t.Parallel()
	// The errors quote these jobs: one is not ASCII, and one exceeds the size limit of an error. "0" is false in PHP and Perl.
	failing := []string{"bob", "Zoë 山田", strings.Repeat("x", 70_000), "0"}
	for _, tt := range manualLoops {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			s := harness.StartProgram(t, harness.Binary(t), "-sync", "never")
			want := []string{exampleJob}
			for i, bad := range failing {
				good := fmt.Sprintf("user%d@example.com", i)
				want = append(want, good)
				if tt.json {
					enqueueAll(t, s, "mail", phpJSONFlags, `{"to":"`+bad+`"}`, `{"to":"`+good+`"}`)
				} else {
					enqueueAll(t, s, "mail", 0, bad, good)
				}
			}

			if done := runLoop(t, s, tt.page, tt.marker, tt.setup...); !slices.Equal(done, want) {
				t.Errorf("completed %q, want %q", done, want)
			}
			wantCounts(t, s, "mail", counts{delayed: len(failing) + tt.ownFailures})
			retries := listMessages(t, s, "mail", "retrying")
			if len(retries) < len(failing) {
				t.Fatalf("got %d retries, want one for each of %d failing jobs", len(retries), len(failing))
			}
			for i, bad := range failing {
				start, m := fmt.Sprintf("%.20s", bad), retries[i]
				readable := strings.HasPrefix(strings.TrimPrefix(m.Error, "Error: "), "no address: "+start)
				if !strings.Contains(m.Body, start) || !readable && !tt.noError {
					t.Errorf("got the retry %.40q with the error %.40q, want %q with its own error", m.Body, m.Error, start)
				}
			}
		})
	}
}

// TestLoopsSurviveUndecodableJobs puts a job that the library cannot decode ahead of the example's own.
func TestLoopsSurviveUndecodableJobs(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name, page, marker, body string
		flags                    int // the library's flag for a serialized value
		failedRuns               int // runs that fail before its lease hides the job
		want                     counts
	}{
		// Memcached 3.2.0 often crashes if the body does not even start like a serialized value.
		{"PHP Memcached", "README.md", "new Memcached(", "a:1:{junk", 4, 1, counts{delayed: 2, reserved: 1}}, // each run adds a failing job
		{"PHP Memcache", "docs/other-clients.md", "new Memcache(", "junk", 1, 0, counts{delayed: 1}},
		{"Dalli", "docs/other-clients.md", "Dalli", "\x04\x08o:\x0cUnknown\x00", 1, 0, counts{reserved: 1}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			s := harness.StartProgram(t, harness.Binary(t), "-sync", "never")
			enqueueAll(t, s, "mail", tt.flags, tt.body)
			for range tt.failedRuns {
				wantLoudFailure(t, "Uncaught Exception", harness.ExampleCommand(t, s.Port(), tt.page, tt.marker))
			}
			if done := runLoop(t, s, tt.page, tt.marker); len(done) != tt.failedRuns+1 {
				t.Errorf("completed %q, want one job for each of %d runs", done, tt.failedRuns+1)
			}
			waitCounts(t, s, "mail", tt.want)
			if got := unsafeAckSigns(t, s, "mail"); got != (ackSigns{}) {
				t.Errorf("got %+v, want no sign of unsafe acks", got)
			}
		})
	}
}

// TestLoopsSurviveOrReportClosedConnection checks that the memjs example fails if the server closes instead of responding.
func TestLoopsSurviveOrReportClosedConnection(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", harness.AnyPort)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			c.Read(make([]byte, 4096)) // unread data would cause a reset, which memjs does report
			c.Close()
		}
	}()
	wantLoudFailure(t, "no response to set", harness.ExampleCommand(t, harness.PortOf(l.Addr().String()), "docs/other-clients.md", "memjs", "15_000", "1000"))
}

// runLoop runs the page's first example that contains marker, after these changes. It returns the completed jobs, sorted.
func runLoop(t *testing.T, s *harness.Process, page, marker string, changes ...string) (done []string) {
	t.Helper()
	return completedJobs(output(t, harness.ExampleCommand(t, s.Port(), page, marker, changes...)...))
}

// completedJobs returns the jobs in an example's output, sorted.
func completedJobs(printed string) []string {
	done := regexp.MustCompile(`\w+@example\.com`).FindAllString(printed, -1) // threads may share a line
	slices.Sort(done)
	return done
}

// wantLoudFailure checks that a command prints text and exits with a nonzero status.
func wantLoudFailure(t *testing.T, text string, command []string) {
	t.Helper()
	out, err := harness.BoundedCommand(t, command[0], command[1:]...).CombinedOutput()
	if err == nil || !strings.Contains(string(out), text) {
		t.Fatalf("got the error %v, want a failure with %q in\n%s", err, text, out)
	}
}

// enqueueAll enqueues the bodies in one pipeline.
func enqueueAll(t testing.TB, s *harness.Process, queue string, flags int, bodies ...string) {
	t.Helper()
	var commands strings.Builder
	for _, body := range bodies {
		fmt.Fprintf(&commands, "set %s %d 0 %d\r\n%s\r\n", queue, flags, len(body), body)
	}
	if got := s.Talk(t, commands.String()+"quit\r\n"); got != strings.Repeat("STORED\r\n", len(bodies)) {
		t.Fatalf("enqueueing %d jobs: got %q", len(bodies), got)
	}
}

type listedMessage struct {
	ID          int
	Body, Error string
}

// listMessages returns a queue's messages in these states, in the order of their IDs.
func listMessages(t testing.TB, s *harness.Process, queue string, states ...string) (messages []listedMessage) {
	t.Helper()
	for _, state := range states {
		for path := "/api/v1/queues/" + queue + "/messages?limit=1000&state=" + state; path != ""; {
			var page struct {
				Messages []listedMessage
				Next     string
			}
			if err := json.Unmarshal(s.Fetch(t, path), &page); err != nil {
				t.Fatal(err)
			}
			messages, path = append(messages, page.Messages...), page.Next
		}
	}
	slices.SortFunc(messages, func(a, b listedMessage) int { return a.ID - b.ID })
	return messages
}
