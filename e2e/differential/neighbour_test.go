//go:build e2e

package differential

import (
	"syscall"

	"qserver/e2e/support/harness"
)

// neighbour is a Redis that the application needs besides its queue, such as a result backend or a cache.
type neighbour struct {
	run     *run
	process *harness.Process
}

// startNeighbour starts a neighbour on a free port.
func (r *run) startNeighbour() *neighbour {
	r.Helper()
	n := &neighbour{run: r, process: &harness.Process{Addr: harness.FreeAddress(r.T), Dir: r.TempDir()}}
	n.start()
	return n
}

// remainingRedis returns the Redis that an application keeps after its migration. In the control, it also holds the queue.
func (r *run) remainingRedis() *neighbour {
	r.Helper()
	if r.backend == redis {
		return &neighbour{run: r, process: r.server}
	}
	return r.startNeighbour()
}

func (n *neighbour) url() string { return "redis://" + n.process.Addr }

func (n *neighbour) stop() {
	n.run.Helper()
	n.process.Signal(syscall.SIGTERM)
	n.run.awaitExit(n.process)
}

// start starts the neighbour. After stop, it has the same address and data.
func (n *neighbour) start() {
	n.run.Helper()
	n.process = harness.StartRedis(n.run.T, n.process.Addr, n.process.Dir, "--appendonly", "yes", "--appendfsync", "no")
}
