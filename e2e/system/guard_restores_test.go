//go:build e2e

package system

import (
	"path/filepath"
	"strings"
	"testing"

	"qserver/cmd/qserver/cli"
	"qserver/e2e/support/harness"
)

// TestGuardRestores starts the servers with the flags of each revision that a Helm rollback can return to.
func TestGuardRestores(t *testing.T) {
	t.Parallel()
	backup := filepath.Join(t.TempDir(), "queues.qbak")
	source := harness.StartNode(t)
	source.MustRun(t, "backup", backup+".empty")
	source.MustRun(t, "put", "mail", "saved")
	source.MustRun(t, "backup", backup)

	t.Run("one node", func(t *testing.T) {
		volume := t.TempDir()
		node := func(dir string, flags ...string) *harness.Process {
			return harness.NewNode(t, filepath.Join(volume, dir), harness.FreeAddress(t), append(flags, "-guard-restores")...)
		}
		wantJob := func(p *harness.Process, body string) {
			t.Helper()
			p.Start()
			if got := p.MustRun(t, "peek", "mail"); !strings.Contains(got, body) {
				t.Errorf("%s has %q, want %q", p.Dir, got, body)
			}
			p.Stop()
		}
		wantRefusal := func(p *harness.Process, reason string) {
			t.Helper()
			p.Launch()
			p.WantExit(cli.ExitConfig)
			if !strings.Contains(p.Output(), reason) {
				t.Errorf("got %q, want %q", p.Output(), reason)
			}
		}

		first := node("data")
		first.Start()
		first.MustRun(t, "put", "mail", "original")
		first.Stop()
		wantRefusal(node("restored-1"), "has no restored data")
		wantJob(node("data"), "original")

		harness.MustRun(t, "restore", backup, filepath.Join(volume, "restored-1"))
		wantRefusal(node("data"), "a later restore has replaced")
		wantJob(node("restored-1"), "saved")

		wantJob(node("data", "-abandon-restores", "restored-1"), "original")
		wantRefusal(node("restored-1"), "was abandoned")
		if got := harness.MustRun(t, "check", filepath.Join(volume, "restored-1")); !strings.Contains(got, "1 message") {
			t.Errorf("the abandoned directory has %q, want its job", got)
		}
	})

	for name, file := range map[string]string{"cluster": backup, "cluster without jobs": backup + ".empty"} {
		t.Run(name, func(t *testing.T) {
			group := harness.NewCluster(t, 3)
			var nodes []*harness.Process
			for _, address := range group.Peers {
				dir := filepath.Join(t.TempDir(), "restored-1")
				nodes = append(nodes, harness.NewNode(t, dir, harness.FreeAddress(t), group.Flags(address, "-guard-restores")...))
				nodes[len(nodes)-1].Launch()
			}
			for _, node := range nodes {
				harness.Eventually(t, "a refusal to start empty", func() bool {
					return strings.Contains(node.Output(), "has no restored data")
				})
			}

			nodes[0].Stop()
			nodes[0].Dir = filepath.Join(t.TempDir(), "restored-1")
			harness.MustRun(t, "restore", file, nodes[0].Dir)
			nodes[0].Start()
			for _, node := range nodes[1:] {
				node.Stop()
				node.Start()
			}
			got, _ := harness.AwaitLeader(t, nodes...).Run(t, "peek", "mail")
			if strings.Contains(got, "saved") != (file == backup) {
				t.Errorf("the cluster has %q after restoring %s", got, file)
			}
		})
	}
}

// A rollback can repeat a restore on a volume that was replaced since. The cluster must keep its newer jobs.
func TestRepeatedRestoreDoesNotReplaceTheCluster(t *testing.T) {
	t.Parallel()
	group := harness.NewCluster(t, 3)
	backup := filepath.Join(t.TempDir(), "queues.qbak")
	source := harness.StartNode(t)
	source.MustRun(t, "put", "mail", "saved")
	source.MustRun(t, "backup", backup)

	var nodes []*harness.Process
	for _, address := range group.Peers {
		dir := filepath.Join(t.TempDir(), "restored-1")
		nodes = append(nodes, harness.NewNode(t, dir, harness.FreeAddress(t), group.Flags(address, "-guard-restores")...))
	}
	harness.MustRun(t, "restore", backup, nodes[0].Dir)
	for _, node := range nodes {
		node.Start()
	}
	harness.AwaitLeader(t, nodes...).MustRun(t, "put", "news", "newer")
	for _, node := range nodes {
		node.Stop()
	}

	nodes[0].Dir = filepath.Join(t.TempDir(), "restored-1")
	harness.MustRun(t, "restore", backup, nodes[0].Dir)
	for _, node := range nodes {
		node.Start()
	}
	harness.Eventually(t, "a refusal to join", func() bool {
		return strings.Contains(nodes[0].Output(), "this server has messages of its own")
	})
	if got := harness.AwaitLeader(t, nodes[1:]...).MustRun(t, "peek", "news"); !strings.Contains(got, "newer") {
		t.Errorf("the cluster has %q, want its newer job", got)
	}
}
