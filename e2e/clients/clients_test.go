//go:build e2e

package clients

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// blogPayload is the value of the Kyoto Tycoon blog post, as PHP's Memcached sends it: 243 bytes, flags 4.
const blogPayload = `a:2:{s:4:"name";s:8:"testname";s:8:"testdata";a:13:{` +
	`i:0;i:1;i:1;i:2;i:2;i:3;i:3;i:4;i:4;i:5;i:5;i:6;i:6;i:7;i:7;i:8;i:8;i:9;i:9;i:0;` +
	`i:10;s:26:"abcdefghijklmnopqrstuvwxyz";s:6:"userid";s:10:"testuserid";s:5:"entry";s:19:"2011-10-20 12:00:00";}}`

// TestClients runs real clients against the real program. Each scenario has a server of its own, which must end in order
// when it is over. The scripts of testdata can be run by hand: their first lines say how.
func TestClients(t *testing.T) {
	t.Parallel()
	program := harness.Binary(t)
	t.Run("PHP blog", func(t *testing.T) {
		t.Parallel() // most of the others wait for leases and delays
		php := harness.NeedPHP(t)
		testBlog(t, harness.StartProgram(t, program), php)
	})
	cases := slices.Concat(phpClients(), perlClients(), pythonClients())
	testClients(t, program, cases...)
	t.Run("full", func(t *testing.T) {
		t.Parallel()
		testFull(t, harness.StartProgram(t, program, "-memory", "8MiB", "-sync", "never"), cases)
	})
	t.Run("libmemcached-tools", func(t *testing.T) {
		t.Parallel()
		testTools(t, harness.StartProgram(t, program))
	})
	t.Run("gomemcache", func(t *testing.T) {
		t.Parallel()
		testGomemcache(t, harness.StartProgram(t, program))
	})
}

// testBlog is the blog's experiment with its own loops, unmodified but for the port; the counts are compared at each step.
func testBlog(t *testing.T, s *harness.Process, php string) {
	const n = 1000
	run := func(script string) {
		t.Helper()
		if got, want := output(t, php, "testdata/"+script, s.Port(), fmt.Sprint(n)), fmt.Sprintln(n); got != want {
			t.Fatalf("%s: got %s, want %s", script, got, want)
		}
	}
	for i := range 3 {
		run("blog_enqueue.php")
		wantCounts(t, s, "testkey", counts{ready: (i + 1) * n})
	}
	payload := fmt.Sprintf("VALUE testkey/peek 4 %d\r\n%s\r\nEND\r\n", len(blogPayload), blogPayload)
	if got := s.Talk(t, "get testkey/peek\r\nquit\r\n"); got != payload {
		t.Errorf("got %q, want %q", got, payload)
	}
	for i := range 3 {
		run("blog_work.php")
		wantCounts(t, s, "testkey", counts{ready: (2 - i) * n})
	}
	if got := output(t, php, "testdata/blog_work.php", s.Port(), "10"); got != "0\n" {
		t.Errorf("work on an empty queue: got %q, want 0", got)
	}
}

// output runs a client to its end and returns its standard output.
func output(t *testing.T, command ...string) string {
	t.Helper()
	cmd := harness.BoundedCommand(t, command[0], command[1:]...)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s%s", strings.Join(command, " "), err, out, stderr.String())
	}
	return string(out)
}

// change sends a PATCH to the HTTP port.
func change(t *testing.T, s *harness.Process, path, body string) {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), http.MethodPatch, "http://"+s.HTTP+path, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	answer, err := http.DefaultClient.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer answer.Body.Close()
	if text, err := io.ReadAll(answer.Body); err != nil || answer.StatusCode != http.StatusOK {
		t.Fatalf("%s: %s, %s, %v", path, answer.Status, text, err)
	}
}

// counts are the live messages of a queue by state.
type counts struct{ ready, reserved, delayed int }

// wantCounts compares a queue's counts online, and all ways to ask for the sum over all queues.
func wantCounts(t *testing.T, s *harness.Process, queue string, want counts) {
	t.Helper()
	got, all := countsOf(t, s, queue)
	if got != want {
		t.Errorf("%s: got %+v, want %+v", queue, got, want)
	}
	if got, want := field(string(s.Fetch(t, "/rpc/status")), "count\t"), fmt.Sprint(all); got != want {
		t.Errorf("/rpc/status: got %s, want %s as /api/v1/queues says", got, want)
	}
	if got, want := field(s.Talk(t, "stats\r\nquit\r\n"), "STAT curr_items "), fmt.Sprint(all); got != want {
		t.Errorf("stats: got %s, want %s as /api/v1/queues says", got, want)
	}
}

// waitCounts waits until a queue's counts are so.
func waitCounts(t *testing.T, s *harness.Process, queue string, want counts) {
	t.Helper()
	harness.Eventually(t, fmt.Sprintf("%s with %+v", queue, want), func() bool {
		got, _ := countsOf(t, s, queue)
		return got == want
	})
}

// countsOf asks for the counts of a queue and for the sum over all.
func countsOf(t *testing.T, s *harness.Process, queue string) (of counts, all int) {
	t.Helper()
	var list struct {
		Queues []struct {
			Name                            string
			Items, Ready, Reserved, Delayed int
		}
	}
	if err := json.Unmarshal(s.Fetch(t, "/api/v1/queues"), &list); err != nil {
		t.Fatal(err)
	}
	for _, q := range list.Queues {
		all += q.Items
		if q.Name == queue {
			of = counts{q.Ready, q.Reserved, q.Delayed}
		}
	}
	return of, all
}

// field returns what follows the prefix on the line that begins with it.
func field(text, prefix string) string {
	lines := bufio.NewScanner(strings.NewReader(text))
	for lines.Scan() {
		if value, ok := strings.CutPrefix(lines.Text(), prefix); ok {
			return value
		}
	}
	return ""
}
