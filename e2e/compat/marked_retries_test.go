//go:build e2e

package compat

import (
	"strconv"
	"strings"
	"syscall"
	"testing"

	"qserver/internal/testsupport/harness"
)

// A failure without an error and a give-back each mark their record with a field that dead letters also use.
func TestPreviousReleaseReadsMarkedRetries(t *testing.T) {
	parallel(t)
	old, binary := previousBinary(t), harness.Binary(t)
	master := newServer(t, t.TempDir(), "-sid", "1").start(binary)
	slave := newSlave(t, t.TempDir(), master).start(old)
	awaitFormat(t, 4, master, slave)

	for _, p := range halves {
		master.mustRequest("POST /rpc/synchronize?hard")
		fillMarkedRetries(t, master, p)
	}
	master.mustRequest("POST /rpc/synchronize")
	awaitSameRecords(t, master, slave)
	master.stop(syscall.SIGKILL)

	slave.stop(syscall.SIGTERM) // which writes a checkpoint
	mustRun(t, old, "check", slave.Dir)
	slave.start(old)
	mustRun(t, old, "promote", "-force", "-admin", slave.HTTP)
	consumeMarkedRetries(t, slave)

	mustRun(t, old, "check", master.Dir)
	consumeMarkedRetries(t, master.start(old))
}

const giveBackNote = "waiting for database: connection refused\ngive-back 1 at 1800000000"

func fillMarkedRetries(t *testing.T, s *server, p string) {
	h := half{t, harness.MustDial(t, s.Addr), p}
	defer h.conn.Close()

	h.set("failed", "job")
	h.reserve("failed", "job")
	h.delete("failed/release=1h", "DELETED")

	h.set("given", "job")
	h.reserve("given", "job")
	h.set("given/fail/requeue=3600/position=back", giveBackNote)
	h.kick("given")
	h.reserve("given", "job")
	h.delete("given/requeue=3600/position=back", "DELETED") // a worker passes it over
}

func consumeMarkedRetries(t *testing.T, s *server) {
	t.Helper()
	for _, p := range halves {
		s.shows("queues/"+p+"failed", `"delayed":1,`)
		s.shows("queues/"+p+"given", `"delayed":1,`)

		s.talk("incr " + p + "given/kick 1")
		reply := s.talk("get " + p + "given " + p + "given/info")
		for _, want := range []string{"\r\njob\r\n", `"deliveries":1,`, `"error":` + strconv.Quote(giveBackNote)} {
			if !strings.Contains(reply, want) {
				t.Errorf("the delivery from %sgiven lacks %q: %q", p, want, reply)
			}
		}
	}
}
