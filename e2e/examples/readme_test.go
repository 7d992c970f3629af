//go:build e2e

package examples

import (
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// TestExamples runs the examples of these pages.
func TestExamples(t *testing.T) {
	t.Parallel()
	for _, page := range []string{"docs/backup.md", "docs/clients.md", "docs/commands.md", "docs/concepts.md", "docs/protocol.md", "docs/retries.md",
		"docs/other-clients.md", "docs/job-keys.md", "docs/search.md",
		"docs/groups.md", "docs/http.md", "docs/operations.md", "docs/recurring.md", "docs/queues.md", "docs/tutorial.md", "docs/deploying-workers.md"} {
		t.Run(page, func(t *testing.T) {
			t.Parallel()
			harness.RunExamples(t, startServer(t), "../../"+page)
		})
	}
}

// TestReadme runs the README's examples. All use one server, except those from the master's start to its defrag.
func TestReadme(t *testing.T) {
	t.Parallel()
	harness.NeedPHP(t)
	dir, blocks := t.TempDir(), harness.CodeBlocks(t, "../../README.md")
	pair, defrag := harness.BlockIndex(t, blocks, "-mhost"), harness.BlockIndex(t, blocks, "qserver defrag")
	languages := []string{"console", "php"} // the Ruby block is a Rails setting, not a program
	single := startServer(t)
	harness.RunBlocks(t, single, dir, slices.Concat(blocks[:pair], blocks[defrag+1:]), languages)

	var ports []string
	for _, port := range []string{"11311", "11312", "10001", "10002"} {
		ports = append(ports, port, harness.PortOf(harness.FreeAddress(t)))
	}
	start := func(line string) *harness.Process {
		cmd := exec.Command(harness.Binary(t), strings.Fields(line)[1:]...)
		cmd.Dir, cmd.Env = dir, harness.Environ()
		s := harness.Spawn(t, cmd)
		if !s.Ready() {
			t.Fatalf("%s:\n%s", line, s.Output())
		}
		return s
	}
	first, second, _ := strings.Cut(harness.Rewrite(t, blocks[pair].Text, ports...), "\n")
	master, slave := start(first), start(second)

	onSlave, promote := harness.BlockIndex(t, blocks, "10002/api"), harness.BlockIndex(t, blocks, "qserver promote")
	harness.RunBlocks(t, master, dir, blocks[pair+1:onSlave], languages, ports...)
	awaitMail(t, slave, 1)
	harness.RunBlocks(t, slave, dir, blocks[onSlave:promote], languages, ports...)
	master.Stop()
	harness.RunBlocks(t, slave, dir, blocks[promote:defrag+1], languages, ports...)

	rejoined := start(first) // with its old command line, it now follows the new master
	harness.MustDial(t, slave.Addr).Do("set mail 0 0 18\r\nafter the failover\r\n", "STORED")
	awaitMail(t, rejoined, 2)
	harness.MustDial(t, slave.Addr).WantTaken("mail", "hello")
}

// awaitMail waits until the queue mail has so many ready jobs, and none that is reserved or delayed.
func awaitMail(t *testing.T, s *harness.Process, ready int) {
	t.Helper()
	harness.Await(t, "the queue mail", func() error {
		if got := s.State(t, "mail"); got.Ready != ready || got.Reserved+got.Delayed != 0 {
			return fmt.Errorf("got %+v, want %d ready jobs", got, ready)
		}
		return nil
	})
}
