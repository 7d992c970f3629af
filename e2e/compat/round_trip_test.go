//go:build e2e

package compat

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/bradfitz/gomemcache/memcache"

	"qserver/e2e/support/harness"
)

// In these tests the previous release changes data of this version, which then opens it again. The release leaves the files
// that it does not know as they were, so this version must tolerate that they are out of date.

// backlog is a queue whose messages fill several log segments.
type backlog string

const backlogSize = 40

func (b backlog) body(i int) []byte { return bytes.Repeat(fmt.Appendf(nil, "%s %02d\n", b, i), 8<<10) }

func (b backlog) enqueue(t *testing.T, s *server) {
	c := s.client()
	for i := range backlogSize {
		if i == backlogSize/2 {
			s.mustRequest("POST /rpc/synchronize?hard") // a checkpoint, which releases segments
		}
		must(t, c.Set(&memcache.Item{Key: string(b), Value: b.body(i)}))
	}
	s.mustRequest("POST /rpc/synchronize")
}

func (b backlog) consume(t *testing.T, s *server) {
	c := s.client()
	for i := range backlogSize {
		take(t, c, string(b), b.body(i))
	}
	s.mustRequest("POST /rpc/synchronize")
	if q := s.counts(string(b)); q.Items != 0 {
		t.Errorf("%s has %d more messages", b, q.Items)
	}
}

const beforeDowngrade, afterDowngrade backlog = "before", "after"

func TestRoundTrip(t *testing.T) {
	parallel(t)
	old, binary := previousBinary(t), harness.Binary(t)
	for _, tt := range []struct {
		name     string
		signal   syscall.Signal
		commands []string // that the release runs after its server
	}{
		{"stopped", syscall.SIGTERM, []string{"check", "defrag"}},
		{"killed", syscall.SIGKILL, []string{"check"}},
		{"repaired", syscall.SIGKILL, []string{"repair"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := newServer(t, t.TempDir()).start(binary)
			fill(t, s, previous)
			beforeDowngrade.enqueue(t, s)
			s.stop(tt.signal)

			s.start(old)
			beforeDowngrade.consume(t, s)
			afterDowngrade.enqueue(t, s)
			s.stop(tt.signal)
			for _, command := range tt.commands {
				mustRun(t, old, command, s.Dir)
			}

			mustRun(t, binary, "check", s.Dir)
			afterDowngrade.consume(t, s.start(binary))
			s.stop(syscall.SIGTERM)
			opensWhole(t, s.Dir, previous)
		})
	}
}

func TestRoundTripOfPair(t *testing.T) {
	parallel(t)
	old, binary := previousBinary(t), harness.Binary(t)
	master := newServer(t, t.TempDir(), "-sid", "1").start(binary)
	slave := newSlave(t, t.TempDir(), master).start(binary)
	fill(t, master, previous)
	beforeDowngrade.enqueue(t, master)
	awaitSameRecords(t, master, slave)

	slave.restart(old)
	beforeDowngrade.consume(t, master)
	awaitSameRecords(t, master, slave)
	master.restart(old)
	slave.restart(binary)
	afterDowngrade.enqueue(t, master)
	awaitSameRecords(t, master, slave)

	master.restart(binary)
	beforeDowngrade.enqueue(t, master) // a switchover needs a connected slave, which only new records can prove
	beforeDowngrade.consume(t, master)
	awaitSameRecords(t, master, slave)
	mustRun(t, binary, "follow", "-admin", master.HTTP, slave.HTTP)
	afterDowngrade.consume(t, slave)
	consume(t, slave, previous)
	awaitSameRecords(t, slave, master)
}

func TestRoundTripOfCluster(t *testing.T) {
	parallel(t)
	old, binary, dir := previousBinary(t), harness.Binary(t), t.TempDir()
	nodes := newCluster(t, dir, harness.NewCluster(t, 3).Peers)
	run := func(binary string) (leader *server) {
		for _, n := range nodes {
			n.start(binary)
		}
		return awaitLeader(t, binary, nodes)
	}
	stop := func() {
		awaitSameRecords(t, nodes...)
		nodes[0].stop(syscall.SIGKILL)
		nodes[1].stop(syscall.SIGKILL)
		nodes[2].stop(syscall.SIGTERM)
	}
	leader := run(binary)
	fill(t, leader, previous)
	beforeDowngrade.enqueue(t, leader)
	stop()

	leader = run(old)
	beforeDowngrade.consume(t, leader)
	afterDowngrade.enqueue(t, leader)
	stop()
	for _, n := range nodes {
		mustRun(t, binary, "check", n.Dir)
	}
	recovered := filepath.Join(t.TempDir(), "recovered")
	must(t, os.CopyFS(recovered, os.DirFS(nodes[0].Dir)))
	mustRun(t, old, "cluster", "recover", recovered)
	survivorOpensWhole(t, recovered, previous)

	leader = run(binary)
	afterDowngrade.consume(t, leader)
	consume(t, leader, previous)
	awaitSameRecords(t, nodes...)
	keptOwnData(t, dir)
}
