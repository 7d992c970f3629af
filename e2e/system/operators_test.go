//go:build e2e

package system

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"qserver/internal/apitypes"
	"qserver/internal/testsupport/harness"
)

// startMove marks a deploy and starts to move 300 messages with the CLI. The returned function checks the outcome at a server.
func startMove(t *testing.T, p *harness.Process) (check func(p *harness.Process, events ...string)) {
	t.Helper()
	harness.PipeTo(t, strings.Repeat("job\n", 300), "put", "from", "-lines", "-admin", p.HTTP)
	harness.MustRun(t, "mark", "shop 4.2", "-admin", p.HTTP)
	cmd := exec.Command(harness.Binary(t), "move", "from", "to", "-rate", "100", "-yes", "-admin", p.HTTP)
	cmd.Env = harness.Environ()
	move := harness.Spawn(t, cmd)
	harness.Eventually(t, "progress", func() bool { return strings.Contains(move.Output(), " of 300") })
	harness.MustRun(t, "put", "from", "late", "-admin", p.HTTP)
	return func(p *harness.Process, events ...string) {
		t.Helper()
		if move.WantExit(0); !strings.Contains(move.Output(), "300 ready messages in from moved") {
			t.Errorf("qserver move printed:\n%s", move.Output())
		}
		for queue, want := range map[string]float64{"from": 1, "to": 300} {
			if got := p.API(t, "GET queues/"+queue, nil)["ready"]; got != want {
				t.Errorf("queue %s has %v messages, want %v", queue, got, want)
			}
		}
		if audit := harness.MustRun(t, "audit", "-admin", p.HTTP); strings.Count(audit, "shop 4.2") != 1 || strings.Count(audit, "move from") != 1 {
			t.Errorf("audit log:\n%s", audit)
		}
		if marks := p.API(t, "GET marks", nil)["marks"].([]any); len(marks) != 1 {
			t.Errorf("deploy marks: %v", marks)
		}
		for _, text := range append(events, "shop 4.2") {
			harness.Eventually(t, "the mark "+text, func() bool {
				var chart struct{ Marks []apitypes.Mark }
				return json.Unmarshal(p.Fetch(t, "/api/v1/history"), &chart) == nil &&
					slices.ContainsFunc(chart.Marks, func(m apitypes.Mark) bool { return strings.HasPrefix(m.Text, text) })
			})
		}
	}
}

func TestMoveSurvivesRestarts(t *testing.T) {
	t.Parallel()
	p := harness.StartNode(t, "-admin", harness.FreeAddress(t))
	check := startMove(t, p)
	p.Kill()
	p.Start()
	p.Stop()
	p.Start()
	check(p, "restart")
}

func TestMoveSurvivesASwitchover(t *testing.T) {
	t.Parallel()
	master, slave, masterAdmin, slaveAdmin := masterAndSlave(t)
	check := startMove(t, master)
	harness.MustRun(t, "follow", slaveAdmin, "-admin", masterAdmin)
	check(slave, "election")
}

func TestMoveSurvivesElections(t *testing.T) {
	t.Parallel()
	c := startMembers(t, calm...)
	old := c.leader()
	harness.Eventually(t, "format 3", func() bool {
		s, _ := old.status()
		return s.Format >= 3
	})
	check := startMove(t, old.Process)
	old.Kill()
	elected := c.leader()
	old.start()
	c.whole()
	check(old.Process, "restart "+old.name, "election "+elected.name)

	c.leader().qserver("cluster", "lead", c.followers()[0].name)
	c.await("the former leader's audit entry arrives", func() error {
		if audit := old.qserver("audit"); !strings.Contains(audit, "change leader") {
			return fmt.Errorf("audit log:\n%s", audit)
		}
		return nil
	})
}
