//go:build e2e

package system

import (
	"cmp"
	"slices"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
)

// TestClusterFailovers kills and pauses the leader many times while 50 workers wait for messages, and measures how long a client is not served that
// only knows a follower.
func TestClusterFailovers(t *testing.T) {
	t.Parallel()
	testClusterFailovers(t)
}

func BenchmarkTargetClusterFailovers(b *testing.B) { testClusterFailovers(b) }

func testClusterFailovers(t testing.TB) {
	for _, tt := range []struct {
		name   string
		rounds int
		flags  []string
		fault  func(*member) (mend func())
	}{
		{"killed", testmode.Size(100, 2), nil, func(m *member) func() { m.Kill(); return m.start }},
		{"paused", testmode.Size(50, 3), hasty, func(m *member) func() { m.pause(); return m.wake }},
	} {
		scenario(t, tt.name, func(t testing.TB) {
			rounds := cmp.Or(*killRounds, tt.rounds)
			c := startMembers(t, tt.flags...)
			c.rest = 5 * time.Millisecond
			c.work(clusterProducers, 50)
			var gaps []time.Duration
			for range rounds {
				c.works(10)
				leader, follower := c.leader(), c.followers()[0]
				gauge := c.client(0)
				gauge.only = follower
				gauge.enqueues()
				begin := time.Now()
				mend := tt.fault(leader)
				gauge.enqueues()
				gaps = append(gaps, time.Since(begin))
				gauge.hangUp(nil)
				mend()
				c.follows(leader)
			}
			slices.Sort(gaps)
			t.Logf("from the fault to the next STORED: median %v, at most %v", gaps[len(gaps)/2].Round(time.Millisecond), gaps[len(gaps)-1].Round(time.Millisecond))
			c.verify()
		})
	}
}

// enqueues tries until a message is stored.
func (c *clusterClient) enqueues() {
	c.c.t.Helper()
	c.c.await("a message is stored", func() error {
		if !c.connect() {
			return errNotReached
		}
		err := c.expect("STORED", "set gauge 0 0 1\r\nx\r\n")
		if err != nil {
			c.hangUp(err)
		}
		return err
	})
}
