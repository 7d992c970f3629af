//go:build e2e

package system

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
	"qserver/storage/offline"
)

var (
	_          = testmode.SeedFlag("kill.seed")
	killRounds = flag.Int("kill.rounds", 0, "how often it is killed; 0 leaves it to the test")
)

// TestKill kills the real program by SIGKILL while 8 clients enqueue, reserve and ack, starts it again, and compares what it
// has with what the clients were told: each message that was STORED and not acked is there exactly once, and none that was
// DELETED comes back.
func TestKill(t *testing.T) {
	t.Parallel()
	rounds := cmp.Or(*killRounds, 30)
	k := newKiller(t)
	k.retryAtOnce(k.start(nil))
	for round := range rounds {
		k.round(round)
	}
	k.t.Logf("%d rounds: %s", rounds, k.l.summary())
}

// TestKillAtCall has the kernel kill the program at the nth call of one kind, by strace.
func TestKillAtCall(t *testing.T) {
	t.Parallel()
	testmode.NeedProgram(t, "strace")
	if out, err := exec.Command("strace", "-f", "-o", "/dev/null", "-e", "inject=fdatasync:signal=KILL:when=1000", "true").CombinedOutput(); err != nil {
		testmode.Missing(t, "strace may not trace here (in a container: --cap-add SYS_PTRACE): %v %s", err, out)
	}
	k := newKiller(t)
	k.retryAtOnce(k.start(nil))
	calls := strings.Fields("fdatasync pwrite64 rename renameat ftruncate fallocate unlinkat")
	rounds := 2 * len(calls)
	hits := 0
	for round := range rounds {
		call := calls[round%len(calls)]
		k.wrap = []string{"strace", "-f", "-qq", "-o", "/dev/null", "-e", "trace=" + call, "-e",
			fmt.Sprintf("inject=%s:signal=KILL:when=%d", call, 1+k.rng.IntN(6))}
		if k.round(round) {
			hits++
		}
	}
	if hits == 0 {
		t.Error("strace killed the server at none of the calls")
	}
	k.t.Logf("%d rounds, %d of them ended by the call: %s", rounds, hits, k.l.summary())
}

// killer starts and kills servers on one folder.
type killer struct {
	t    testing.TB
	seed uint64
	rng  *rand.Rand
	dir  string
	wrap []string // a program, with arguments, that runs the server
	l    *ledger
}

func newKiller(t testing.TB) *killer {
	k := &killer{t: t, seed: testmode.Seed(t), dir: harness.DataDir(t), l: newLedger()}
	k.rng = rand.New(rand.NewPCG(k.seed, 0))
	return k
}

// retryAtOnce turns the backoff off on s, and kills s. The ledger expects a message back in its place, however often its
// clients have hung up.
func (k *killer) retryAtOnce(s *harness.Process) {
	k.t.Helper()
	if !s.Ready() {
		k.fatal("no first start:\n%s", s.Output())
	}
	s.API(k.t, "PATCH patterns/*/settings", map[string]any{"backoff": "none"})
	s.Kill()
}

func (k *killer) fatal(format string, args ...any) {
	k.t.Helper()
	k.t.Fatalf(format, args...)
}

// round lets a server work under load until it is killed, and verifies what the next one has. It says whether the server
// ended before it was killed.
func (k *killer) round(n int) (itself bool) {
	k.t.Helper()
	sync := []string{"always", "enqueue", "interval=20ms", "never"}[k.rng.IntN(4)]
	s := k.start(k.wrap, "-sync", sync)
	if s.Ready() {
		load := k.l.run(s.Addr, k.rng.Uint64())
		select {
		case <-s.Ended:
			itself = true
		case <-time.After(time.Duration(10+k.rng.IntN(250)) * time.Millisecond):
		}
		s.Kill()
		for _, err := range load.wait() {
			k.fatal("round %d, -sync %s: %v", n, sync, err)
		}
	} else { // killed by a call of its start
		itself = true
		s.Kill()
	}
	for range k.rng.IntN(3) { // killed on its way up
		s := k.start(nil, "-sync", sync)
		select {
		case <-time.After(time.Duration(k.rng.IntN(40)) * time.Millisecond):
		case <-s.Ended:
		}
		s.Kill()
		if code := s.Cmd.ProcessState.ExitCode(); code > 0 {
			k.fatal("round %d: start after a kill ended with %d:\n%s", n, code, s.Output())
		}
	}
	counts := k.check(n)
	s = k.start(nil, "-sync", sync)
	if !s.Ready() {
		k.fatal("round %d, -sync %s: no start after the kill:\n%s", n, sync, s.Output())
	}
	if err := k.l.verify(s.Addr, counts); err != nil {
		k.fatal("round %d, -sync %s: %v", n, sync, err)
	}
	k.leftoverFiles(n)
	s.Kill()
	return itself
}

// check looks at what a kill has left: it is sound, always. It returns how many messages each queue has.
func (k *killer) check(n int) map[string]int {
	k.t.Helper()
	rep, err := offline.Check(k.dir, nil)
	if errors.Is(err, os.ErrNotExist) && n == 0 {
		return nil // killed before there was anything
	}
	if err != nil || len(rep.Problems) > 0 {
		k.fatal("round %d: check after the kill: %v, problems %+v", n, err, rep.Problems)
	}
	counts := make(map[string]int)
	for _, q := range rep.Queues {
		counts[q.Name] = int(q.Items)
	}
	return counts
}

// leftoverFiles finds files that the start of the running server should have removed or should never have made. A file that it is just
// making may be empty for a moment.
func (k *killer) leftoverFiles(n int) {
	k.t.Helper()
	err := k.emptyFile()
	for deadline := time.Now().Add(harness.Timeout); err != nil && time.Now().Before(deadline); err = k.emptyFile() {
		time.Sleep(time.Millisecond)
	}
	if err != nil {
		k.fatal("round %d: %v", n, err)
	}
}

func (k *killer) emptyFile() error {
	return filepath.WalkDir(k.dir, func(path string, d os.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		info, err := d.Info()
		// The history's first numbers come after a while, and the mark is empty where the mount cannot be identified.
		if err == nil && info.Size() == 0 && d.Name() != "history" && d.Name() != "incomplete" {
			return fmt.Errorf("%s is empty", path)
		}
		return err
	})
}

// start launches a server without waiting for it.
func (k *killer) start(wrap []string, args ...string) *harness.Process {
	k.t.Helper()
	s := harness.NewNode(k.t, k.dir, harness.AnyPort, args...)
	s.Program = slices.Concat(wrap, s.Program)
	s.Launch()
	return s
}
