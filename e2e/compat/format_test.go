//go:build e2e

package compat

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/bradfitz/gomemcache/memcache"

	"qserver/internal/testsupport/harness"
	"qserver/storage/queue"
)

// format2Release is the last release that cannot read format 3.
const format2Release = "d43d003"

// format3Release is the last release that cannot read format 4.
const format3Release = "d15a7e8"

// newestFormat returns the newest data format that a release reads and writes.
func newestFormat(release string) int {
	return map[string]int{
		firstRelease: 1, format2Release: 2, format3Release: 3,
		"19dd4a1a": 4, "aa84459d": 4, "7c9ebe70": 4, "33796251": 4, "64f2fe7a": 4, "3196d80d": 4,
		"ddae2e30": 5,
	}[release]
}

// upgradedFormat returns the format of a release's recorded content once every server runs this version.
func upgradedFormat(release string) int { return max(newestFormat(release), queue.AutomaticFormat) }

// lastOfEachFormat returns the latest release of each data format, oldest first.
func lastOfEachFormat() (last []string) {
	for i, release := range releases {
		if release == harness.PreviousRelease() || newestFormat(release) != newestFormat(releases[i+1]) {
			last = append(last, release)
		}
	}
	return last
}

func awaitFormat(t *testing.T, format int, servers ...*server) {
	t.Helper()
	for _, s := range servers {
		harness.Eventually(t, "the data format", func() bool {
			var status struct{ Format int }
			_, body := s.request("GET /api/v1/status")
			return json.Unmarshal(body, &status) == nil && status.Format == format
		})
	}
}

// awaitOutput runs a command of this version against s until it prints text.
func (s *server) awaitOutput(t *testing.T, command, text string) {
	t.Helper()
	harness.Eventually(t, text, func() bool {
		out, _ := run(t, harness.Binary(t), command, "-admin", s.HTTP)
		return strings.Contains(out, text)
	})
}

func (s *server) awaitLog(text string) {
	s.T.Helper()
	harness.Eventually(s.T, text, func() bool { return strings.Contains(s.Output(), text) })
}

func (s *server) restart(binary string) {
	s.stop(syscall.SIGTERM)
	s.start(binary)
}

// dataChecksums covers the tree and the update log.
func dataChecksums(t *testing.T, dir string) map[string][32]byte {
	names, err := fs.Glob(os.DirFS(dir), "ulog/*")
	must(t, err)
	sums := make(map[string][32]byte)
	for _, name := range append(names, "tree") {
		b, err := os.ReadFile(filepath.Join(dir, name))
		must(t, err)
		sums[name] = sha256.Sum256(b)
	}
	return sums
}

func oldReleaseRefuses(t *testing.T, s *server) {
	t.Helper()
	before := dataChecksums(t, s.Dir)
	for _, args := range [][]string{s.Flags(), {"check", s.Dir}, {"repair", s.Dir}, {"defrag", s.Dir}, {"ulog", s.Dir}} {
		if out, code := run(t, releaseBinary(t, format2Release), args...); code != 65 || !strings.Contains(out, newer) {
			t.Errorf("qserver %q: got exit %d, want 65 and %q: %s", args, code, newer, out)
		}
		if !maps.Equal(before, dataChecksums(t, s.Dir)) {
			t.Fatalf("qserver %q has changed the data", args)
		}
	}
}

func TestOldReleaseRefusesFormat3(t *testing.T) {
	parallel(t)
	s := newServer(t, recordedDir(t, format2Release, "stopped"))
	for _, signal := range []syscall.Signal{syscall.SIGKILL, syscall.SIGTERM} {
		s.start(harness.Binary(t)).stop(signal)
		oldReleaseRefuses(t, s)
	}
	opensWhole(t, s.Dir, format2Release)
}

// Without a checkpoint, only the log tells that the format has changed.
func TestOldReleaseRefusesFormat4(t *testing.T) {
	const release = format3Release
	s := newServer(t, recordedDir(t, release, "stopped"))
	for _, signal := range []syscall.Signal{syscall.SIGKILL, syscall.SIGTERM} {
		s.start(harness.Binary(t)).stop(signal)
		for _, args := range [][]string{s.Flags(), {"check", s.Dir}, {"defrag", s.Dir}} {
			if out, code := run(t, releaseBinary(t, release), args...); code != 65 || !strings.Contains(out, newer) {
				t.Errorf("after %v, qserver %q: got exit %d, want 65 and %q: %s", signal, args, code, newer, out)
			}
		}
	}
	opensWhole(t, s.Dir, release)
}

func TestNewOutcomesWaitForTheLastSlave(t *testing.T) {
	old, binary := releaseBinary(t, format3Release), harness.Binary(t)
	master := newServer(t, t.TempDir(), "-sid", "1").start(old)
	slave := newSlave(t, t.TempDir(), master).start(old)
	set := func(key, body string) { must(t, master.client().Set(&memcache.Item{Key: key, Value: []byte(body)})) }
	// failFirst reports a failure of the first of two jobs, and then handles the failure of the job that comes next.
	failFirst := func(name, next string) {
		set(name, "a")
		set(name, "b")
		for _, step := range [][2]string{{"a", "position=back"}, {next, "ack"}} {
			item, err := master.client().Get(name + "/lease=60")
			if must(t, err); string(item.Value) != step[0] {
				t.Fatalf("%s: got %q, want %q", name, item.Value, step[0])
			}
			set(fmt.Sprintf("%s/fail/%s/id=%d", name, step[1], item.CasID), "timeout")
		}
		awaitSameRecords(t, master, slave)
	}
	set("first", "")
	awaitSameRecords(t, master, slave)
	slave.awaitLog(`msg="following the master"`)
	master.restart(binary)
	failFirst("mixed", "a")
	master.awaitOutput(t, "status", "3, held back by slave 2")
	slave.restart(binary)
	awaitFormat(t, 4, master, slave)
	failFirst("upgraded", "b")
}

func TestOfflineCommandsKeepFormat2(t *testing.T) {
	parallel(t)
	dir := recordedDir(t, format2Release, "killed")
	for _, command := range []string{"check", "ulog", "repair", "defrag"} {
		mustRun(t, harness.Binary(t), command, dir)
	}
	consume(t, newServer(t, dir).start(releaseBinary(t, format2Release)), format2Release)
}

func TestChainedSlaveHoldsBackTheFormat(t *testing.T) {
	parallel(t)
	old, binary := releaseBinary(t, format2Release), harness.Binary(t)
	slaveOf := func(master *server, sid string) *server {
		return newServer(t, t.TempDir(), "-sid", sid, "-mhost", "127.0.0.1", "-mport", master.HTTPPort())
	}
	master := newServer(t, recordedDir(t, format2Release, "stopped"), "-sid", "1").start(old)
	middle := slaveOf(master, "2").start(old)
	awaitSameRecords(t, master, middle)
	last := slaveOf(middle, "3").start(old)
	awaitSameRecords(t, master, last)
	last.awaitLog(`msg="following the master"`)
	middle.restart(binary)
	master.restart(binary)
	consume(t, master, format2Release)
	awaitSameRecords(t, master, middle, last)
	master.awaitOutput(t, "status", "2, held back by slave 2")
	middle.awaitOutput(t, "status", "2, held back by slave 3")

	last.restart(binary)
	awaitFormat(t, queue.AutomaticFormat, master, middle, last)
	master.awaitLog("data format upgraded")
	last.stop(syscall.SIGKILL)
	oldReleaseRefuses(t, last)

	late := slaveOf(middle, "4")
	late.Program = []string{old}
	late.Launch()
	late.awaitLog("upgrade the slave")
	startLoad(t, master).finish(master)
	awaitSameRecords(t, master, middle)
}

func TestOldNodeJoinsOnlyBeforeActivation(t *testing.T) {
	parallel(t)
	old, binary, dir := releaseBinary(t, format2Release), harness.Binary(t), t.TempDir()
	addresses := harness.NewCluster(t, 3).Peers
	nodes := newCluster(t, dir, addresses)
	nodes[0].Dir = recordedDir(t, format2Release, "stopped")
	nodes[0].start(binary)
	nodes[1].start(binary)
	last := nodes[2].start(old)
	awaitLeader(t, binary, nodes)
	awaitSameRecords(t, nodes...)

	last.stop(syscall.SIGTERM)
	must(t, os.RemoveAll(last.Dir))
	last.start(old) // it gets a snapshot from this version
	awaitLeader(t, binary, nodes)
	awaitSameRecords(t, nodes...)
	nodes[0].awaitOutput(t, "cluster", "held at 2 by "+addresses[2]+" (older version)")
	last.stop(syscall.SIGTERM)
	backup := t.TempDir()
	must(t, os.CopyFS(backup, os.DirFS(last.Dir)))

	last.start(binary)
	awaitFormat(t, queue.AutomaticFormat, nodes...)
	last.stop(syscall.SIGTERM)
	oldReleaseRefuses(t, last)
	keptOwnData(t, dir)

	const refusal = "does not accept (older version: upgrade it)"
	last.Dir = backup
	last.start(old)
	nodes[0].awaitOutput(t, "cluster", refusal)
	startLoad(t, nodes[0]).finish(nodes[0])
	last.stop(syscall.SIGTERM)
	last.Dir = t.TempDir()
	last.start(old).awaitLog(refusal)

	last.restart(binary)
	consume(t, awaitLeader(t, binary, nodes), format2Release)
	awaitSameRecords(t, nodes...)
}
