//go:build e2e

package compat

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"

	"github.com/bradfitz/gomemcache/memcache"

	"qserver/e2e/support/harness"
)

// wantEncrypted checks that none of the servers reports unencrypted traffic.
func wantEncrypted(t *testing.T, servers ...*server) {
	t.Helper()
	for _, s := range servers {
		var summary struct {
			Problems []struct{ Kind, Server string }
		}
		s.decode("GET /api/v1/summary", &summary)

		for _, problem := range summary.Problems {
			if problem.Kind == "unencrypted" {
				t.Errorf("%s reports unencrypted traffic with %s, want none", s.HTTP, problem.Server)
			}
		}
	}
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
	wantEncrypted(t, master, slave)

	out := mustRun(t, binary, "peek", "-admin", toMaster.Address, "-repl-secret-file", secretFile, "-state", "delayed", "q")
	if !strings.Contains(out, "private stream") {
		t.Errorf("peek: got %q, want the job", out)
	}
	toMaster.WantUnseen("private snapshot", "private stream", "private error", secret)

	// A relay that refuses TLS stops the replication, and learns nothing.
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
		wantEncrypted(t, master, slave)
	}
	switchOver := func(from, to *server) {
		catchUp(from, to)
		mustRun(t, binary, "follow", "-admin", from.HTTP, "-repl-secret-file", secretFile, to.HTTP)
		catchUp(to, from)
	}

	b.restart(binary)
	switchOver(a, b)
	toA.WantUnseen(secret, "HTTP/1.1")

	// While a restarts, b asks for its status through the tap. If that cuts a handshake, b sends an empty plain request.
	a.restart(binary)
	catchUp(b, a)

	// The rollback.
	a.restart(old)
	switchOver(b, a)
	b.restart(old)
	l.finish(a)
	awaitSameRecords(t, a, b)
	toA.WantUnseen(secret, "/api/", "Upgrade")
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
		wantEncrypted(t, nodes...)
	}
	replace := func(i int, binary string) {
		nodes[i].restart(binary)
		awaitLeader(t, binary, nodes)
		must(t, l.enqueue(nodes[i].client()))
		wantEncrypted(t, nodes...)
	}

	lead(2)
	replace(0, binary)
	replace(1, binary)
	lead(0)
	replace(2, binary)

	// The rollback.
	replace(1, old)
	lead(1)
	replace(0, old)
	replace(2, old)
	l.finish(nodes[1])
	awaitSameRecords(t, nodes...)
}
