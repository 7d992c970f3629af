//go:build e2e

package system

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/internal/apitypes"
)

// startMove marks a deploy and starts to move 300 messages with the CLI. The returned function checks the outcome at a server.
func startMove(t *testing.T, p *harness.Process) (check func(p *harness.Process, events ...string)) {
	t.Helper()
	p.PipeTo(t, strings.Repeat("job\n", 300), "put", "from", "-lines")
	p.MustRun(t, "mark", "shop 4.2")
	cmd := exec.Command(harness.Binary(t), "move", "from", "to", "-rate", "100", "-yes")
	cmd.Env = append(harness.Environ(), p.Env()...)
	move := harness.Spawn(t, cmd)
	harness.Eventually(t, "progress", func() bool { return strings.Contains(move.Output(), " of 300") })
	p.MustRun(t, "put", "from", "late")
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
		if audit := p.MustRun(t, "audit"); strings.Count(audit, "shop 4.2") != 1 || strings.Count(audit, "move from") != 1 {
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
	prod := harness.StartProduction(t)
	old := prod.Leader()
	check := startMove(t, prod.Follower())
	old.Kill()
	elected := prod.Leader()
	old.Start()
	harness.AwaitLeader(t, prod.Nodes...)
	check(old, "restart "+prod.Peer(old), "election "+prod.Peer(elected))

	elected.MustRun(t, "cluster", "lead", prod.Peer(prod.Follower()))
	harness.Await(t, "the former leader's audit entry arrives", func() error {
		if audit, err := old.Run(t, "audit"); err != nil || !strings.Contains(audit, "change leader") {
			return fmt.Errorf("audit log:\n%s%s", audit, harness.ErrText(err)) // the node may not know the new leader yet
		}
		return nil
	})
}
