//go:build e2e

package system

import (
	"net"
	"syscall"
	"testing"

	"qserver/e2e/support/harness"
)

// startFragile starts a cluster in which a single counted attempt makes a job dead.
func startFragile(t *testing.T, drain string) *members {
	c := startMembers(t, "-cluster-timeout", "3s", "-drain", drain)
	c.leader().qserver("set", "*", "max_deliveries=1")
	return c
}

// holdJob enqueues a job at m and takes it with the given options.
func (m *member) holdJob(queue, options string) *harness.Conn {
	conn := harness.MustDial(m.T, m.Addr)
	conn.Do("set "+queue+" 0 0 3\r\njob\r\n", "STORED")
	conn.WantTaken(queue+options, "job")
	return conn
}

func TestClusterDrain(t *testing.T) {
	t.Parallel()
	c := startFragile(t, "10m")
	for _, tt := range []struct {
		name          string
		stops, worker int // 0 is the leader
	}{{"follower", 1, 1}, {"leader", 0, 0}, {"leader-behind-follower", 0, 1}} {
		nodes := append([]*member{c.leader()}, c.followers()...)
		stops, other := nodes[tt.stops], nodes[2]
		worker := nodes[tt.worker].holdJob(tt.name, "")
		stops.Signal(syscall.SIGTERM)
		harness.Eventually(t, "the port to close", func() bool {
			nc, err := net.Dial("tcp", stops.Addr)
			if err == nil {
				nc.Close()
			}
			return err != nil
		})
		if tt.stops == tt.worker {
			worker.Do("get none/t=600000\r\n", "END")
		}
		other.holdJob("meanwhile", "").Do("delete meanwhile\r\n", "DELETED")
		worker.Do("delete "+tt.name+"\r\n", "DELETED")
		stops.WantExit(0)
		stops.start()
		c.healthy()
		if q := c.leader().State(t, tt.name); q.Items+q.Dead != 0 {
			t.Errorf("%s: got %+v, want an empty queue", tt.name, q)
		}
	}
}

func TestOnlyAWorkersDeathCountsAnAttempt(t *testing.T) {
	t.Parallel()
	c := startFragile(t, "50ms")
	follower := func() *member { return c.followers()[0] }
	for _, tt := range []struct {
		queue string
		node  func() *member
		end   func(*member)
	}{
		{"follower-stopped", follower, (*member).Stop},
		{"follower-killed", follower, (*member).Kill},
		{"leader-stopped", c.leader, (*member).Stop},
		{"transferred", c.leader, func(m *member) { m.qserver("cluster", "lead", follower().name) }},
	} {
		m := tt.node()
		m.holdJob(tt.queue, "")
		if tt.end(m); !m.Running() {
			m.start()
		}
		c.healthy()
		got := c.leader().API(t, "POST queues/"+tt.queue+"/take", map[string]any{"wait": "30s", "lease": "1h"})["messages"].([]any)
		if len(got) != 1 || got[0].(map[string]any)["deliveries"] != 0.0 {
			t.Errorf("%s: got %v, want the job without a counted attempt", tt.queue, got)
		}
	}
	follower().holdJob("crashed", "").Close()
	c.leader().WaitDead(t, "crashed", 1)

	// An expired HTTP lease counts once the leader has found its follower alive, which can outlast a lease on a loaded machine.
	follower().API(t, "POST queues/http/messages", map[string]any{"body": "job"})
	harness.Eventually(t, "the abandoned job to die", func() bool {
		follower().API(t, "POST queues/http/take", map[string]any{"lease": "1s", "wait": "200ms"})
		return c.leader().State(t, "http").Dead == 1
	})
}
