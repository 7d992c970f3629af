//go:build e2e

package clients

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// What users of other queues have reported as bugs, where it takes real clients, processes or a restart to see it.

// TestPHPBuffersWrites shows that enqueues which PHP collects, and sends without reading the answers, all arrive in order.
func TestPHPBuffersWrites(t *testing.T) {
	t.Parallel()
	php, n := harness.NeedPHP(t), harness.StartNode(t)
	const jobs = 10_000
	if got := output(t, php, "testdata/buffered.php", n.Port(), fmt.Sprint(jobs)); got != "job 0\n" {
		t.Errorf("got %q, want the first job", got)
	}
	if got := n.Stat("buffered_total_items"); got != jobs {
		t.Errorf("got %d jobs, want %d", got, jobs)
	}
	c := harness.MustDial(t, n.Addr)
	released(n, "buffered")
	const pipeline = 500 // on a busy machine each round trip waits for the scheduler
	for i := range jobs {
		if i%pipeline == 0 {
			fmt.Fprint(c, strings.Repeat("gets buffered\r\n", pipeline))
		}
		if got, _, _, err := c.Value(); err != nil || got != fmt.Sprint("job ", i) {
			t.Fatalf("got %q, %v, want job %d", got, err, i)
		}
	}
}

// TestNamesOutliveAKill takes names with the characters that client libraries put into keys, over a kill, and in the admin's paths.
func TestNamesOutliveAKill(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		args  []string
		names []string
	}{
		{nil, []string{"ns:q", "ns:q:md5:d41d8c", "a+b", "q%20", "q\xc3\xa9", "_", "..", ".", "a#b", "a?b", "{", "q|#"}},
		{[]string{"-key-options", "off"}, []string{"a/b.c", "q/t=5", "{q}", "/", "a//"}},
	} {
		n := harness.StartNode(t, tt.args...)
		c := harness.MustDial(t, n.Addr)
		for i, name := range tt.names {
			c.Do(fmt.Sprintf("set %s 0 0 3\r\n%03d\r\n", name, i), "STORED")
		}
		n.Kill()
		n.Start()
		c = harness.MustDial(t, n.Addr)
		for i, name := range tt.names {
			var q struct{ Name string }
			path := "http://" + n.HTTP + "/api/v1/queues/" + strings.ReplaceAll(url.PathEscape(name), ".", "%2E")
			answer, err := http.Get(path)
			if err != nil {
				t.Fatal(err)
			}
			err = json.NewDecoder(answer.Body).Decode(&q)
			answer.Body.Close()
			if err != nil || q.Name != name {
				t.Errorf("%s: %s, got queue %q, want %q (%v)", path, answer.Status, q.Name, name, err)
			}
			c.WantTaken(name, fmt.Sprintf("%03d", i))
			c.Do("delete "+name+"\r\n", "DELETED")
		}
	}
}

// TestTypesComeBack: flags and bodies are kept. Every type comes back equal, directly, after a kill, and from a folder that was defragmented.
func TestTypesComeBack(t *testing.T) {
	t.Parallel()
	n := harness.StartNode(t)
	var scripts [][]string
	for _, tt := range []struct {
		what, flag, check, script string
		programs                  []string
	}{
		{"PHP Memcached (php-cli and php-memcached on Debian)", "-r", `exit(class_exists("Memcached") ? 0 : 1);`, "values.php", []string{"php"}},
		{"python-memcached (python3-memcache on Debian)", "-c", "import memcache", "values.py", []string{"python3", "/usr/bin/python3"}},
		{"Dalli (ruby-dalli on Debian)", "-e", `require "dalli"`, "values.rb", []string{"ruby"}},
	} {
		t.Run(tt.what, func(t *testing.T) { // so that each client that is not there is named
			scripts = append(scripts, []string{harness.Need(t, tt.what, tt.flag, tt.check, tt.programs...), "testdata/" + tt.script})
		})
	}
	run := func(mode string) {
		t.Helper()
		for _, script := range scripts {
			if got := output(t, script[0], script[1], mode, n.Port()); got != "ok\n" {
				t.Errorf("%s %s: got %q, want ok", script[1], mode, got)
			}
		}
	}
	for range 3 {
		run("put")
	}
	run("get")
	n.Kill()
	n.Start()
	run("get")
	n.Stop()
	if out, err := harness.BoundedCommand(t, n.Cmd.Path, "defrag", n.Dir).CombinedOutput(); err != nil {
		t.Fatalf("defrag: %v\n%s", err, out)
	}
	n.Start()
	run("get")
}

// TestForkedClients: a connection that was inherited by a fork ends for both when one of them ends it.
func TestForkedClients(t *testing.T) {
	t.Parallel()
	n := harness.StartNode(t)
	c := harness.MustDial(t, n.Addr)
	t.Run("PHP", func(t *testing.T) {
		php := harness.Need(t, "PHP Memcached with pcntl (php-cli and php-memcached on Debian)", "-r", `exit(class_exists("Memcached") && function_exists("pcntl_fork") ? 0 : 1);`, "php")
		for _, body := range []string{"A", "B"} {
			c.Do("set fork 0 0 1\r\n"+body+"\r\n", "STORED")
		}
		if got := output(t, php, "testdata/fork.php", n.Port()); got != "A not acked\n" {
			t.Errorf("got %q, want that the parent's ack fails visibly", got)
		}
		released(n, "fork")
		c.WantTaken("fork", "A")
		c.WantTaken("fork", "B")
		if got := n.Stat("fork_total_acked"); got != 0 {
			t.Errorf("got %d acked, want none", got)
		}
		c.Do("delete fork\r\n", "DELETED")
		c.Do("delete fork\r\n", "DELETED")
	})
	t.Run("Python", func(t *testing.T) {
		python := harness.Need(t, "Python", "-c", "import socket", "python3", "/usr/bin/python3")
		const jobs = 100
		before := max(n.Stat("fork_total_acked"), 0)
		for i := range jobs {
			c.Do(fmt.Sprintf("set fork 0 0 2\r\n%02d\r\n", i), "STORED")
		}
		if got := output(t, python, "testdata/fork.py", n.Port()); got != "ok\n" {
			t.Errorf("got %q, want ok", got)
		}
		released(n, "fork")
		harness.Await(t, "each job is acked or waits", func() error {
			acked, q := n.Stat("fork_total_acked")-before, n.State(t, "fork")
			if acked+q.Ready+q.Delayed != jobs || q.Ready == 0 {
				return fmt.Errorf("%d of %d jobs are acked, and the queue has %+v", acked, jobs, q)
			}
			return nil
		})
	})
}

// TestNoUDP shows that the server has no UDP socket, which others could use to flood a third party.
func TestNoUDP(t *testing.T) {
	t.Parallel()
	n := harness.StartNode(t)
	fds, err := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", n.Pid))
	if err != nil || len(fds) == 0 {
		t.Skip("only Linux has /proc, from which the sockets are read")
	}
	tables := map[string]string{}
	for _, table := range []string{"udp", "udp6", "udplite", "tcp"} {
		b, _ := os.ReadFile("/proc/net/" + table) // not every kernel has each
		tables[table] = string(b)
	}
	listens := 0
	for _, fd := range fds {
		target, _ := os.Readlink(fd)
		m := regexp.MustCompile(`^socket:\[(\d+)\]$`).FindStringSubmatch(target)
		if m == nil {
			continue
		}
		for table, text := range tables {
			switch found := regexp.MustCompile(`(?m) ` + m[1] + ` `).MatchString(text); {
			case found && table == "tcp":
				listens++
			case found:
				t.Errorf("a socket of %s is open", table)
			}
		}
	}
	if listens < 2 {
		t.Errorf("found %d TCP sockets, want the two ports: this test does not see them", listens)
	}
}

// released waits until no message of the queue is reserved: the server has noticed that the connections which held some are closed.
func released(n *harness.Process, queue string) {
	n.T.Helper()
	harness.Eventually(n.T, "no message of "+queue+" is reserved", func() bool { return n.Stat(queue+"_reserved") <= 0 })
}
