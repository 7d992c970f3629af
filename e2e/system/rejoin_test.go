//go:build e2e

package system

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"qserver/cmd/qserver/cli"
	"qserver/e2e/support/harness"
	"qserver/storage/offline"
)

// TestRejoin: the slave is cut off, clients stay on the old master, the slave is promoted; the old master is refused as a slave,
// with the number of its own records, sets them aside, and follows. What was only there is put back by one command.
func TestRejoin(t *testing.T) {
	t.Parallel()
	master, slave, masterAdmin, slaveAdmin := masterAndSlave(t)
	enqueueRange(t, master.Addr, "jobs", 1, 200)
	follows(t, slaveAdmin, masterAdmin)
	slave.Kill() // as good as a cut

	enqueueRange(t, master.Addr, "jobs", 201, 300)
	enqueueRange(t, master.Addr, "other", 1, 5) // a queue that only the old master has
	c, err := harness.Dial(master.Addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	fmt.Fprint(c, "set other/pri=3/delay=3600 7 0 4\r\nlate\r\n")
	if got, err := c.Line(); got != "STORED" {
		t.Fatal(got, err)
	}
	take(t, c, "jobs", 50, true) // of both
	take(t, c, "other", 2, true) // never to come back
	before, err := askReplication(masterAdmin)
	if err != nil {
		t.Fatal(err)
	}
	master.Kill()
	slave.Start()
	harness.MustRun(t, "promote", "-admin", slaveAdmin, "-force")
	enqueueRange(t, slave.Addr, "jobs", 1001, 1010)

	// It is refused as it is.
	master.Args = append(master.Args, "-mhost", "127.0.0.1", "-mport", harness.PortOf(slaveAdmin))
	master.Start()
	refused := awaitRefusal(t, masterAdmin)
	var own int
	if i := strings.Index(refused.Master.Error, "has "); i < 0 {
		t.Fatal(refused.Master.Error)
	} else if _, err := fmt.Sscanf(refused.Master.Error[i:], "has %d records that this master lacks", &own); err != nil || own < 100+7+52 {
		t.Fatalf("%q: want the number of its own records", refused.Master.Error)
	}
	if _, err := harness.Run(t, "rejoin", master.Dir, slaveAdmin); cli.ExitCode(err) != cli.ExitInUse {
		t.Errorf("rejoin of a folder in use: %v", err)
	}
	master.Kill()

	out := harness.MustRun(t, "rejoin", master.Dir, slaveAdmin)
	if !strings.HasPrefix(out, fmt.Sprintf("%d records that %s lacks", own, slaveAdmin)) {
		t.Errorf("rejoin printed %q, want the %d records of which the refusal spoke", out, own)
	}
	if want := " -put HOST:PORT -admin " + slaveAdmin + "\n"; !strings.Contains(out, want) {
		t.Errorf("rejoin printed %q, want a command that also accepts dead letters: %q", out, want)
	}
	files, _ := filepath.Glob(filepath.Join(master.Dir, "own-records-*"))
	if len(files) != 1 || !strings.HasSuffix(files[0], fmt.Sprintf("-%d", before.LSN)) {
		t.Fatalf("files %q, want one up to %d", files, before.LSN)
	}
	if n := strings.Count(harness.MustRun(t, "ulog", files[0]), "\n"); n != own {
		t.Errorf("ulog prints %d lines of it, want %d", n, own)
	}
	master.Start()
	follows(t, masterAdmin, slaveAdmin)

	if out := harness.MustRun(t, "ulog", files[0], "-put", slave.Addr); out != "104 messages enqueued\n" {
		t.Errorf("put back: %q, want the 100 of jobs and the 4 left of other", out)
	}
	follows(t, masterAdmin, slaveAdmin)
	if n, d := slave.Stat("other_items"), slave.Stat("other_delayed"); n != 4 || d != 1 {
		t.Errorf("%d messages in other, %d delayed, want 4 and 1", n, d)
	}
	got := drainQueue(t, slave.Addr, "jobs")
	wantRange(t, got[:200], 1, 200) // the 50 that were acked on the old master come again
	wantRange(t, got[200:210], 1001, 1010)
	wantRange(t, got[210:], 201, 300)
	wantRange(t, drainQueue(t, slave.Addr, "other"), 3, 5)

	// It is put back once, unless -again is given.
	if out, err := harness.Run(t, "ulog", files[0], "-put", slave.Addr); cli.ExitCode(err) != cli.ExitNotDone || !strings.Contains(fmt.Sprint(err), "-again") || out != "" {
		t.Errorf("put back twice: %q %v, want a refusal", out, err)
	}
	if out := harness.MustRun(t, "ulog", files[0], "-put", slave.Addr, "-again"); out != "104 messages enqueued\n" {
		t.Errorf("put back again: %q", out)
	}
	drainQueue(t, slave.Addr, "jobs")

	// A changed file puts nothing back.
	b, err := os.ReadFile(files[0])
	if err != nil {
		t.Fatal(err)
	}
	for name, bad := range map[string][]byte{"cut": b[:len(b)-3], "changed": append(append([]byte(nil), b[:len(b)-3]...), b[len(b)-3]^1, b[len(b)-2], b[len(b)-1])} {
		path := filepath.Join(t.TempDir(), name)
		if err := os.WriteFile(path, bad, 0o600); err != nil {
			t.Fatal(err)
		}
		if out, err := harness.Run(t, "ulog", path, "-put", slave.Addr); cli.ExitCode(err) != cli.ExitData || out != "" {
			t.Errorf("%s: %q %v, want that it is damaged", name, out, err)
		}
	}
}

// killReplicated kills a master at a moment when its slave has all its records. replicated waits for the slave and returns its last record.
// A master also writes without a request, such as the audit entries from its time as a slave. If it has done so, it is started again.
func killReplicated(t *testing.T, master *harness.Process, replicated func() uint64) {
	t.Helper()
	for range 10 {
		last := replicated()
		master.Kill()
		state, err := offline.ReadState(master.Dir, master.Addr, nil) // as a slave, which writes no record
		if noError(t, err); state.Position.LSN == last {
			return
		}
		master.Start()
	}
	t.Fatal("the master keeps writing records")
}

// TestRejoinWithout: a folder without records of its own is left as it is, and so is one of another history.
func TestRejoinWithout(t *testing.T) {
	t.Parallel()
	master, slave, masterAdmin, slaveAdmin := masterAndSlave(t)
	enqueueRange(t, master.Addr, "jobs", 1, 20)
	killReplicated(t, master, func() uint64 { return follows(t, slaveAdmin, masterAdmin) })
	harness.MustRun(t, "promote", "-force", "-admin", slaveAdmin)
	if out := harness.MustRun(t, "rejoin", master.Dir, slaveAdmin); !strings.Contains(out, "has no divergent records") {
		t.Errorf("rejoin printed %q", out)
	}
	master.Args = append(master.Args, "-mhost", "127.0.0.1", "-mport", harness.PortOf(slaveAdmin))
	master.Start()
	follows(t, masterAdmin, slaveAdmin)

	other := harness.StartNode(t, "-sid", "3")
	other.Kill()
	if _, err := harness.Run(t, "rejoin", other.Dir, slaveAdmin); err == nil || !strings.Contains(err.Error(), "an unrelated history") || cli.ExitCode(err) != cli.ExitNotDone {
		t.Errorf("rejoin of another history: %v", err)
	}
	if _, err := harness.Run(t, "rejoin", t.TempDir(), slaveAdmin); cli.ExitCode(err) != cli.ExitNoInput {
		t.Errorf("rejoin of no data folder: %v", err)
	}
	wantRange(t, drainQueue(t, slave.Addr, "jobs"), 1, 20)
}

// TestRejoinAfterPromotion: the old master led by command, not by its command line, which names the new master. It follows after rejoin.
func TestRejoinAfterPromotion(t *testing.T) {
	t.Parallel()
	first, second, firstAdmin, secondAdmin := masterAndSlave(t)
	enqueueRange(t, first.Addr, "jobs", 1, 20)
	follows(t, secondAdmin, firstAdmin)
	harness.MustRun(t, "follow", "-admin", firstAdmin, secondAdmin)
	killReplicated(t, second, func() uint64 { return follows(t, firstAdmin, secondAdmin) })
	harness.MustRun(t, "promote", "-force", "-admin", firstAdmin)

	if out := harness.MustRun(t, "rejoin", second.Dir, firstAdmin); !strings.Contains(out, "has no divergent records") {
		t.Errorf("rejoin printed %q", out)
	}
	second.Start()
	follows(t, secondAdmin, firstAdmin)
	wantRange(t, drainQueue(t, first.Addr, "jobs"), 1, 20)
}

// TestRejoinSameEpoch: the master's folder was copied by hand and a second server wrote on it, in the same epoch. Just its own
// records are set aside.
func TestRejoinSameEpoch(t *testing.T) {
	t.Parallel()
	admin := harness.FreeAddress(t)
	master := harness.StartNode(t, "-sid", "1", "-admin", admin, "-drain", "0s")
	enqueueRange(t, master.Addr, "jobs", 1, 100)
	master.Kill()
	copied := harness.StartNode(t, "-sid", "2", "-drain", "0s")
	copied.Kill()
	if err := os.RemoveAll(copied.Dir); err != nil {
		t.Fatal(err)
	}
	if err := os.CopyFS(copied.Dir, os.DirFS(master.Dir)); err != nil {
		t.Fatal(err)
	}
	master.Start()
	copied.Start()
	enqueueRange(t, master.Addr, "jobs", 101, 300)
	enqueueRange(t, copied.Addr, "jobs", 1001, 1030)
	c, err := harness.Dial(copied.Addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	wantRange(t, take(t, c, "jobs", 10, true), 1, 10)
	copied.Kill()

	copied.Args = []string{"-sid", "2", "-admin", harness.FreeAddress(t), "-drain", "0s", "-mhost", "127.0.0.1", "-mport", harness.PortOf(admin)}
	copied.Start()
	refused := awaitRefusal(t, copied.Args[3])
	const own = 1 + 30 + 10 // the restart mark, the enqueues and the acks
	if want := fmt.Sprintf("the slave has %d records that this master lacks", own); !strings.Contains(refused.Master.Error, want) {
		t.Errorf("refused with %q, want %q", refused.Master.Error, want)
	}
	copied.Kill()
	if out := harness.MustRun(t, "rejoin", copied.Dir, admin); !strings.HasPrefix(out, fmt.Sprintf("%d records that %s lacks", own, admin)) {
		t.Errorf("rejoin printed %q", out)
	}
	files, _ := filepath.Glob(filepath.Join(copied.Dir, "own-records-*"))
	if len(files) != 1 {
		t.Fatalf("files %q, want one", files)
	}
	if n := strings.Count(harness.MustRun(t, "ulog", files[0]), "\n"); n != own {
		t.Errorf("ulog prints %d lines of it, want %d", n, own)
	}
	copied.Start()
	follows(t, copied.Args[3], admin)
	if out := harness.MustRun(t, "ulog", files[0], "-put", master.Addr); out != "30 messages enqueued\n" {
		t.Errorf("put back: %q", out)
	}
	got := drainQueue(t, master.Addr, "jobs")
	wantRange(t, got[:300], 1, 300)
	wantRange(t, got[300:], 1001, 1030)
}

// awaitRefusal waits until a slave reports that its master has refused it.
func awaitRefusal(t *testing.T, admin string) (a replicationAnswer) {
	t.Helper()
	harness.Eventually(t, "the master's refusal", func() bool {
		var err error
		a, err = askReplication(admin)
		noError(t, err)
		return a.Master != nil && a.Master.State == "refused"
	})
	return a
}
