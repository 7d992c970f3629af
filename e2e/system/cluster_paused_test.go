//go:build e2e

package system

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// TestClusterPausedLeader: commands that a paused leader finds when it goes on, while another one leads, do nothing that it would have
// to take back.
func TestClusterPausedLeader(t *testing.T) {
	t.Parallel()
	testClusterPausedLeader(t)
}

func BenchmarkTargetClusterPausedLeader(b *testing.B) { repeat(b, testClusterPausedLeader) }

func testClusterPausedLeader(t testing.TB) {
	c := startMembers(t, "-cluster-timeout", "1s") // the election must end while a request waits for a leader
	old := c.leader()
	connect := func(m *member) *harness.Conn {
		w, err := harness.Dial(m.Addr)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { w.Close() })
		return w
	}
	enqueueRange(t, old.Addr, "jobs", 1, 3)
	holder := connect(old)
	fmt.Fprint(holder, "gets jobs\r\n")
	body, receipt, _, err := holder.Value()
	if err != nil || body != "1" {
		t.Fatalf(`gets jobs: got %q, %v, want "1"`, body, err)
	}
	commands := []struct{ send, never string }{
		{fmt.Sprintf("delete jobs/id=%d\r\n", receipt), "DELETED"},
		{fmt.Sprintf("touch jobs/id=%d 60\r\n", receipt), "TOUCHED"},
		{"get jobs\r\n", "VALUE"},
		{"get jobs/t=100\r\n", "VALUE"},
		{"set jobs 0 0 1\r\nx\r\n", "STORED"},
	}
	conns := make([]*harness.Conn, len(commands))
	for i := range commands {
		conns[i] = connect(old)
		fmt.Fprint(conns[i], "get other\r\n") // it is served by then
		if answer, err := conns[i].Line(); answer != "END" {
			t.Fatal(answer, err)
		}
	}
	api := http.Client{Timeout: c.answerTime()}
	askAPI := func(admin string) error {
		res, err := api.Get("http://" + admin + "/api/v1/queues")
		if err == nil {
			err = res.Body.Close()
		}
		return err
	}
	follower := c.followers()[0]
	if err := askAPI(follower.admin); err != nil {
		t.Fatal(err)
	}
	old.pause()
	if err := askAPI(follower.admin); err != nil {
		t.Errorf("the API of a server that follows a paused leader: %v", err)
	}
	wantRange(t, drainQueue(t, c.leader().Addr, "jobs"), 1, 3)
	for i, command := range commands {
		fmt.Fprint(conns[i], command.send)
	}
	old.wake()
	for i, command := range commands {
		if answer, _ := conns[i].Line(); strings.HasPrefix(answer, command.never) {
			t.Errorf("%q is answered %q", command.send, answer)
		}
	}
	c.whole()
	for _, m := range c.list {
		if n := m.Stat("jobs_items"); n > 0 {
			t.Errorf("%s has %d messages, want none", m.name, n)
		}
	}
}
