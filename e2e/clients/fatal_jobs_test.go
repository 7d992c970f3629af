//go:build e2e

package clients

import (
	"fmt"
	"slices"
	"testing"

	"qserver/e2e/support/harness"
)

// phpFatal exhausts PHP's memory on the job "fatal". No catch block sees that.
const phpFatal = `if ($to === 'fatal') { ini_set('memory_limit', '16M'); $big = str_repeat($to, 1 << 24); } `

// TestLoopsSurviveFatalJobs runs the manual's worker loops under a supervisor. The first job kills the process.
func TestLoopsSurviveFatalJobs(t *testing.T) {
	t.Parallel()
	before := func(text, code string, more ...string) []string { return append(more, text, code+text) }
	perl := before("my $done", `kill 9, $$ if $to eq 'fatal'; `)
	// With threads, the crash interrupts good jobs too. Their leases are shortened, so that the test can wait for them.
	for _, tt := range []struct {
		marker, page string
		changes      []string
	}{
		{"new Memcached(", "docs/proxies.md", before("$queue = ", `<?php function work($to) { `+phpFatal+`echo "$to\n"; }`,
			"10.0.0.1", "127.0.0.1", "10.0.0.2", "127.0.0.1")},
		{"new Memcache(", "docs/other-clients.md", before("str_contains", phpFatal)},
		{"use Cache::Memcached;", "docs/other-clients.md", perl},
		{"use Cache::Memcached::Fast;", "docs/other-clients.md", perl},
		{"use Memcached::libmemcached;", "docs/other-clients.md", perl},
		{"PooledClient", "docs/other-clients.md", before(`if "@" not`, `import os, time; time.sleep(.05); to != "fatal" or os._exit(1); time.sleep(.05)`+"\n    ",
			"{randint(60, 119)}", "{randint(60, 119) * 100}ms", `{to}")`+"\n\n", `{to}", flush=True)`+"\n\n")},
		{"gomemcache", "docs/other-clients.md", before("if !strings", `time.Sleep(5e7); if to == "fatal" { panic(to) }; time.Sleep(5e7); `,
			"lease=%d", "lease=%d00ms")},
		{"Dalli", "docs/other-clients.md", before(`raise "no`, `$stdout.sync = true; sleep 0.05; exit! if to == "fatal"; sleep 0.05; `,
			"120)}", "120)}00ms")},
		{"memjs", "docs/other-clients.md", before("if (!to", `await new Promise((r) => setTimeout(to === 'fatal' ? process.exit : r, to === 'fatal' ? 50 : 100, 1)); `,
			"120)}", "120)}00ms")},
	} {
		t.Run(tt.marker, func(t *testing.T) {
			t.Parallel()
			s := harness.StartProgram(t, harness.Binary(t), "-sync", "never")
			good := goodJobs(20)
			enqueueAll(t, s, "mail", 0, append([]string{"fatal"}, good...)...)
			if _, crashes := supervise(t, s, harness.ExampleCommand(t, s.Port(), tt.page, tt.marker, tt.changes...), good); crashes == 0 {
				t.Error("the worker never crashed")
			}
			wantKept(t, s, "fatal", 1)
		})
	}
}

func TestReadmeLoopAmongBadJobs(t *testing.T) {
	t.Parallel()
	runReadmeLoopAmongBadJobs(t, harness.StartProgram(t, harness.Binary(t)))
}

// runReadmeLoopAmongBadJobs expects 1,000 good jobs to run once each, among 10 that throw and 10 that kill PHP.
func runReadmeLoopAmongBadJobs(t *testing.T, s *harness.Process) {
	t.Helper()
	good := goodJobs(1000)
	for part := range slices.Chunk(good, 100) {
		var bodies []string
		for _, to := range append([]string{"fatal", "throws"}, part...) {
			bodies = append(bodies, `{"to":"`+to+`"}`)
		}
		enqueueAll(t, s, "mail", phpJSONFlags, bodies...)
	}
	command := harness.ExampleCommand(t, s.Port(), "README.md", "new Memcached(", "str_contains", phpFatal+"str_contains")
	done, crashes := supervise(t, s, command, good)
	t.Logf("%d runs of good jobs, %d crashes", len(done), crashes)
	if len(done) != len(good) || crashes < 10 {
		t.Errorf("want %d runs and at least 10 crashes", len(good))
	}
	wantKept(t, s, `{"to":"fatal"}`, 10)
	wantKept(t, s, `{"to":"throws"}`, 10)
}

func goodJobs(n int) (jobs []string) {
	for i := range n {
		jobs = append(jobs, fmt.Sprintf("user%d@example.com", i))
	}
	return jobs
}

// supervise restarts a worker whenever jobs are ready, until it has completed the good ones. It returns each completion of those.
func supervise(t *testing.T, s *harness.Process, command, good []string) (done []string, crashes int) {
	t.Helper()
	const maxCrashes = 30
	for slices.ContainsFunc(good, func(job string) bool { return !slices.Contains(done, job) }) {
		harness.Eventually(t, "a ready job", func() bool { return s.State(t, "mail").Ready > 0 })
		printed, err := harness.BoundedCommand(t, command[0], command[1:]...).CombinedOutput()
		done = append(done, slices.DeleteFunc(completedJobs(string(printed)), func(job string) bool { return job == exampleJob })...)
		if err != nil {
			crashes++
		}
		if crashes == maxCrashes {
			t.Fatalf("%d of %d jobs were completed in %d crashes; the last was %v:\n%s", len(done), len(good), crashes, err, printed)
		}
	}
	return done, crashes
}

// wantKept checks that the queue still has n jobs with this body. It polls, because a job can change its state between two listings.
func wantKept(t *testing.T, s *harness.Process, body string, n int) {
	t.Helper()
	harness.Eventually(t, fmt.Sprintf("%d jobs %s", n, body), func() bool {
		all := listMessages(t, s, "mail", "reserved", "delayed", "ready")
		return len(slices.DeleteFunc(all, func(m listedMessage) bool { return m.Body != body })) == n
	})
}
