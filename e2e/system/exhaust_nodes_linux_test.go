//go:build e2e

package system

import (
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testdisk"
	"qserver/replication/cluster"
)

// deployment is a single server, a pair or a cluster on equal disks, with a client that remembers its jobs.
type deployment struct {
	t     *testing.T
	nodes []*harness.Process
	entry *harness.Process // to which the client connects
	down  *harness.Process // killed for a failover

	paced      bool // the producer waits for the replicas
	supervised bool // servers may exit, and are then restarted

	sent    int
	pending map[int]string // the queues of the jobs that are stored, and not yet delivered
}

// deploy starts one, two or three servers.
func deploy(t *testing.T, count int, diskBytes int64, wrapper []string, flags ...string) *deployment {
	d := &deployment{t: t, pending: make(map[int]string)}
	peers := harness.NewCluster(t, count)
	for i := range count {
		dir, _ := testdisk.Small(t, diskBytes)
		args := append([]string{"-admin", harness.FreeAddress(t), "-ulim", "64MiB"}, flags...)
		switch {
		case count == 3:
			args = append(args, peers.Flags(peers.Peers[i], "-cluster-timeout", "1s")...)
		case count == 2:
			args = append(args, "-sid", fmt.Sprint(i+1), "-repl-secret-file", peers.SecretFile)
			if i == 1 {
				args = append(args, "-mhost", "127.0.0.1", "-mport", d.nodes[0].HTTPPort())
			}
		}
		p, log := harness.NewNode(t, filepath.Join(dir, "data"), harness.FreeAddress(t), args...), new(strings.Builder)
		p.Program, p.Log = slices.Concat(wrapper, p.Program), log
		t.Cleanup(func() {
			if t.Failed() {
				files, _ := exec.Command("du", "-ak", dir).Output()
				t.Logf("%s printed:\n%s%s", p.HTTP, log, files)
			}
		})
		p.Start()
		d.nodes = append(d.nodes, p)
	}
	if d.entry = d.nodes[0]; count == 3 {
		d.entry = harness.AwaitLeader(t, d.nodes...)
	}
	return d
}

// supervise restarts the servers that have exited, as a service manager does.
func (d *deployment) supervise() {
	for _, p := range d.nodes {
		if p != d.down && !p.Running() {
			if !d.supervised {
				d.t.Fatalf("%s has exited", p.HTTP)
			}
			p.Start()
		}
	}
}

// awaitReplicas waits until no server is more than lag records behind the current position of another.
func (d *deployment) awaitReplicas(lag int) {
	d.t.Helper()
	var target int
	harness.Await(d.t, "the replicas catch up", func() error {
		d.supervise()
		var positions []int
		for _, p := range d.nodes {
			var status struct{ LSN int }
			if p == d.down {
				continue
			}
			if err := p.GetJSON("/api/v1/replication", &status); err != nil {
				return err
			}
			positions = append(positions, status.LSN)
		}
		if target == 0 {
			target = slices.Max(positions)
		}
		if target == 0 || slices.Min(positions) < target-lag {
			return fmt.Errorf("their LSNs are %v", positions)
		}
		return nil
	})
}

// pace keeps a slow replica from needing a snapshot, for which full disks have no space. It could not take part in a failover then.
func (d *deployment) pace() {
	if d.paced {
		d.awaitReplicas(3 * loadBatch)
	}
}

func (d *deployment) restart() {
	for _, p := range d.nodes {
		p.Kill()
	}
	for _, p := range d.nodes {
		p.Start()
	}
}

// failOver kills the master or leader.
func (d *deployment) failOver() {
	if len(d.nodes) == 2 {
		d.awaitReplicas(0) // replication is asynchronous
		d.down, d.entry = d.nodes[0], d.nodes[1]
		d.down.Kill()
		harness.MustRun(d.t, "promote", "-force", "-admin", d.entry.HTTP)
		return
	}
	harness.Await(d.t, "a leader", func() error {
		d.supervise()
		for i, p := range d.nodes {
			if status := new(cluster.Status); p.GetJSON(cluster.StatusPath, status) == nil && status.Role == "leader" {
				d.down, d.entry = p, d.nodes[(i+1)%3]
				return nil
			}
		}
		return errors.New("there is none")
	})
	d.down.Kill()
}

// wantRecovery drains the queues. All servers must then be healthy, and accept and deliver new jobs.
func (d *deployment) wantRecovery() {
	d.t.Helper()
	d.paced = false
	d.drain()
	d.backlog(loadBatch, 10)
	if len(d.nodes) == 3 && d.down != nil {
		d.down.Start()
		d.down = nil
	}
	d.drain()
	if d.awaitReplicas(0); len(d.nodes) == 3 {
		harness.AwaitLeader(d.t, d.nodes...)
	}
	harness.Await(d.t, "the server is ready", func() error { return readyz(d.entry) })
}
