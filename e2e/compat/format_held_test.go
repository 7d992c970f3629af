//go:build e2e

package compat

import (
	"slices"
	"syscall"
	"testing"

	"github.com/bradfitz/gomemcache/memcache"

	"qserver/e2e/support/harness"
)

// These tests roll from a previous release that -max-format holds at format 2 or 3, which this version cannot write.

// releaseOfFormat names the release whose content each of those formats can hold.
var releaseOfFormat = map[string]string{"2": format2Release, "3": "d15a7e8"}

// startHeld starts s with the previous release and -max-format.
func (s *server) startHeld(t *testing.T, format string) *server {
	args := s.Args
	s.Args = slices.Concat(args, []string{"-max-format", format})
	s.start(previousBinary(t))
	s.Args = args
	return s
}

// fillHeld stores the content of a format, and a job with a dedup ID.
func fillHeld(t *testing.T, s *server, format string) {
	awaitFormat(t, newestFormat(releaseOfFormat[format]), s)

	mustRun(t, previousBinary(t), "set", "once", "dedup_window=1h", "-admin", s.HTTP)
	must(t, s.client().Set(&memcache.Item{Key: "once/dedup=id", Value: []byte("original")}))
	fill(t, s, releaseOfFormat[format])
}

// consumeHeld checks what fillHeld has stored.
func consumeHeld(t *testing.T, s *server, format string) {
	c := s.client()
	must(t, c.Set(&memcache.Item{Key: "once/dedup=id", Value: []byte("duplicate")}))
	must(t, c.Set(&memcache.Item{Key: "once", Value: []byte("next")}))
	take(t, c, "once", []byte("original"))
	take(t, c, "once", []byte("next"))
	consume(t, s, releaseOfFormat[format])
}

func TestHeldPairSwitchesWithAnUpgradedMaster(t *testing.T) {
	parallel(t)
	forEach(t, []string{"2", "3"}, func(t *testing.T, format string) {
		binary := harness.Binary(t)
		a := newServer(t, t.TempDir(), "-sid", "1").startHeld(t, format)
		b := newSlave(t, t.TempDir(), a).start(binary)
		fillHeld(t, a, format)
		awaitSameRecords(t, a, b)

		// The previous release continues on a tree in today's layout, although the records have an old format.
		b.stop(syscall.SIGTERM)
		b.startHeld(t, format)
		awaitSameRecords(t, a, b)
		b.restart(binary)
		awaitSameRecords(t, a, b)

		mustRun(t, binary, "follow", "-admin", a.HTTP, b.HTTP)
		awaitFormat(t, 4, a, b)
		awaitSameRecords(t, b, a)
		mustRun(t, binary, "follow", "-admin", b.HTTP, a.HTTP)
		consumeHeld(t, a, format)
		awaitSameRecords(t, a, b)
	})
}

func TestHeldClusterSwitchesWithAnUpgradedLeader(t *testing.T) {
	parallel(t)
	old, binary, dir := previousBinary(t), harness.Binary(t), t.TempDir()
	addresses := harness.NewCluster(t, 3).Peers
	nodes := newCluster(t, dir, addresses)
	for _, n := range nodes {
		n.startHeld(t, "3")
	}
	fillHeld(t, awaitLeader(t, old, nodes), "3")

	l := startLoad(t, nodes...)
	lead := func(i int) {
		harness.Eventually(t, "a leadership transfer", func() bool {
			run(t, old, "cluster", "lead", addresses[i], "-admin", nodes[i].HTTP)
			return awaitLeader(t, binary, nodes) == nodes[i]
		})
		l.awaitProgress()
	}

	l.restart(nodes[0], binary)
	lead(0)
	awaitFormat(t, 4, nodes...)
	lead(1)
	l.finish(nodes[1])
	consumeHeld(t, nodes[1], "3")
	awaitSameRecords(t, nodes...)
	keptOwnData(t, dir)
}
