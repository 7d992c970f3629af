//go:build e2e

package compat

import (
	"encoding/json"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"

	"github.com/bradfitz/gomemcache/memcache"

	"qserver/e2e/support/harness"
)

// awaitUnencrypted waits until the server reports unencrypted traffic with exactly these servers.
func (s *server) awaitUnencrypted(want ...string) {
	s.T.Helper()
	harness.Await(s.T, "the problems of "+s.HTTP, func() error {
		var summary struct {
			Problems []struct{ Kind, Server string }
		}
		_, body := s.request("GET /api/v1/summary")
		if err := json.Unmarshal(body, &summary); err != nil {
			return err
		}

		var got []string
		for _, problem := range summary.Problems {
			if problem.Kind == "unencrypted" {
				got = append(got, problem.Server)
			}
		}
		if !slices.Equal(got, want) {
			return fmt.Errorf("unencrypted: got %q, want %q", got, want)
		}
		return nil
	})
}

// newPairWithSecret returns a master and its slave, which connects through a tap.
func newPairWithSecret(t *testing.T) (master, slave *server, tap *harness.Tap, secretFile string) {
	secretFile = tempFile(t, "secret", secret)
	master = newServer(t, t.TempDir(), "-sid", "1", "-repl-secret-file", secretFile)
	tap = harness.StartTap(t, master.HTTP)

	host, port, err := net.SplitHostPort(tap.Address)
	must(t, err)
	slave = newServer(t, t.TempDir(), "-sid", "2", "-repl-secret-file", secretFile, "-mhost", host, "-mport", port)
	return master, slave, tap, secretFile
}

func TestPairEncrypts(t *testing.T) {
	parallel(t)
	binary := harness.Binary(t)
	master, slave, toMaster, secretFile := newPairWithSecret(t)
	failJob := func(s *server, body string) {
		c := s.client()
		must(t, c.Set(&memcache.Item{Key: "q", Value: []byte(body)}))
		job, err := c.Get("q")
		must(t, err)
		must(t, c.Set(&memcache.Item{Key: fmt.Sprintf("q/fail/id=%d/delay=600", job.CasID), Value: []byte("private error")}))
	}

	failJob(master.start(binary), "private snapshot")
	slave.start(binary)
	failJob(master, "private stream")
	awaitSameRecords(t, master, slave)
	master.awaitUnencrypted()
	slave.awaitUnencrypted()

	out := mustRun(t, binary, "peek", "-admin", toMaster.Address, "-repl-secret-file", secretFile, "-state", "delayed", "q")
	if !strings.Contains(out, "private stream") {
		t.Errorf("peek: got %q, want the job", out)
	}
	toMaster.WantUnseen("private snapshot", "private stream", "private error", secret)

	// A relay that imitates 1.9 stops the replication, and learns nothing.
	toMaster.RefuseTLS.Store(true)
	slave.restart(binary)
	failJob(master, "private during the downgrade")
	harness.Eventually(t, "the refusal", func() bool {
		_, status := slave.request("GET /api/v1/replication")
		return strings.Contains(string(status), "must pass TCP through")
	})
	toMaster.RefuseTLS.Store(false)
	awaitSameRecords(t, master, slave)

	toSlave := harness.StartTap(t, slave.HTTP)
	mustRun(t, binary, "follow", "-admin", master.HTTP, toSlave.Address)
	failJob(slave, "private after the switchover")
	awaitSameRecords(t, slave, master)

	toMaster.WantUnseen("private", secret)
	toSlave.WantUnseen("private", secret, "HTTP/1.1")
}

func TestEncryptionInRollingUpgradeOfPair(t *testing.T) {
	parallel(t)
	old, binary := previousBinary(t), harness.Binary(t)
	a, b, toA, secretFile := newPairWithSecret(t)
	a.start(old)
	b.start(old)
	l := startLoad(t, a, b)
	catchUp := func(master, slave *server) {
		l.awaitProgress()
		lsn := master.position().LSN
		harness.Eventually(t, "the slave to catch up", func() bool { return slave.position().LSN >= lsn })
	}
	switchOver := func(from, to *server) {
		catchUp(from, to)
		mustRun(t, binary, "follow", "-admin", from.HTTP, "-repl-secret-file", secretFile, to.HTTP)
		catchUp(to, from)
	}

	b.restart(binary)
	b.awaitUnencrypted(toA.Address)
	switchOver(a, b)
	b.awaitUnencrypted("1")
	a.restart(binary)
	catchUp(b, a)
	a.awaitUnencrypted()
	b.awaitUnencrypted()

	// The rollback.
	a.restart(old)
	b.awaitUnencrypted("1")
	switchOver(b, a)
	b.awaitUnencrypted(a.HTTP)
	b.restart(old)
	l.finish(a)
	awaitSameRecords(t, a, b)
}

func TestEncryptionInRollingUpgradeOfCluster(t *testing.T) {
	parallel(t)
	old, binary := previousBinary(t), harness.Binary(t)
	addresses := harness.NewCluster(t, 3).Peers
	nodes := startCluster(t, old, t.TempDir(), addresses)
	l := startLoad(t, nodes...)
	lead := func(i int) {
		harness.Eventually(t, "a leadership transfer", func() bool {
			run(t, old, "cluster", "lead", addresses[i], "-admin", nodes[i].HTTP)
			return slices.Index(nodes, awaitLeader(t, binary, nodes)) == i
		})
	}
	replace := func(i int, binary string) {
		nodes[i].restart(binary)
		awaitLeader(t, binary, nodes)
		must(t, l.enqueue(nodes[i].client()))
	}

	lead(2)
	replace(0, binary)
	replace(1, binary)
	lead(0)
	nodes[0].awaitUnencrypted(addresses[2])
	replace(2, binary)
	nodes[0].awaitUnencrypted()

	// The rollback.
	replace(1, old)
	nodes[0].awaitUnencrypted(addresses[1])
	lead(1)
	replace(0, old)
	replace(2, old)
	l.finish(nodes[1])
	awaitSameRecords(t, nodes...)
}
