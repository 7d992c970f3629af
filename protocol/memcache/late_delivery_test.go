package memcache_test

import (
	"io"
	"strings"
	"testing"
	"time"

	"qserver/protocol/memcache"
	"qserver/storage"
)

// deliveriesOf waits for a job of q, and returns how many attempts it has used.
func deliveriesOf(t *testing.T, s *server) (count uint32) {
	session := s.store.NewSession()
	defer session.Close()

	eventually(t, "the job never returned", func() bool {
		job, found, _ := session.Reserve([]byte("q"), storage.ReserveOptions{Remove: true})
		count = job.Deliveries
		return found
	})
	return count
}

// The server cannot tell a client that has given up from one that has closed only its sending side. So it still
// replies, but counts no attempt.
func TestHangUpDuringStallUsesNoAttempt(t *testing.T) {
	const stall = time.Minute
	for _, tt := range []struct {
		name, get           string
		jobs                int
		stall               time.Duration // of the connection's commands
		storeStalled        bool
		encrypted, follower bool
		staysConnected      bool // it disconnects only after it has got its job
		attempts            uint32
	}{
		{name: "unleased", get: "get q", jobs: 1, stall: stall},
		{name: "unleased, waiting", get: "get q/t=60000", jobs: 1, stall: stall},
		{name: "leased", get: "mg q v Lt=0,lease=1", jobs: 1, stall: stall},
		{name: "batch", get: "get q/batch=2", jobs: 2, stall: stall},
		{name: "pipeline", get: "mg q v\r\nmg q v", jobs: 2, stall: stall},
		{name: "TLS", get: "get q", jobs: 1, stall: stall, encrypted: true},
		{name: "follower", get: "get q", jobs: 1, stall: stall, follower: true},
		{name: "follower with TLS", get: "get q", jobs: 1, stall: stall, follower: true, encrypted: true},
		{name: "crash after the stall", get: "get q", jobs: 1, stall: stall, staysConnected: true, attempts: 1},
		{name: "stall of the store", get: "get q", jobs: 1, storeStalled: true},
		{name: "half-close without a stall", get: "get q", jobs: 1, stall: memcache.LateReply - 1, attempts: 1},
	} {
		t.Run(tt.name, func(t *testing.T) {
			paused, resume := make(chan struct{}), make(chan struct{}, 1)
			pauseInStats := func(m *memcache.Server, _ *storage.Options) {
				if tt.stall < memcache.LateReply { // on the real clock, a stall of the machine would exceed that limit
					m.FakeStall(tt.stall, tt.storeStalled)
				}
				m.ExtraStats = func(func(name, value string)) {
					close(paused)
					<-resume
					m.SetBatchAge(tt.stall)
				}
			}

			var leader, entry *server
			if tt.follower {
				leader, entry = startCluster(t, tcp, pauseInStats)
			} else {
				leader = start(t, tcp, pauseInStats)
				entry = leader
			}
			defer close(resume)

			c := dialHalfCloser(t, entry, tt.encrypted)
			c.send(t, repeat("set q 0 0 3\r\njob\r\n", tt.jobs))
			readUntil(t, c, repeat("STORED\r\n", tt.jobs))
			c.send(t, "stats\r\n"+tt.get+"\r\nmn\r\n")
			<-paused
			if !tt.staysConnected {
				c.hangUp(t)
				eventually(t, "the server cannot see the hang-up", leader.SeesHangUp)
			}

			resume <- struct{}{}
			if got := strings.Count(readUntil(t, c, "MN\r\n"), "\r\njob\r\n"); got != tt.jobs {
				t.Fatalf("got %d jobs in the reply, want %d", got, tt.jobs)
			}
			c.tcp.Close()

			for range tt.jobs {
				if got := deliveriesOf(t, leader); got != tt.attempts {
					t.Errorf("a job has used %d attempts, want %d", got, tt.attempts)
				}
			}
		})
	}
}

// readUntil returns the input up to and including end.
func readUntil(t *testing.T, c halfCloser, end string) string {
	c.SetReadDeadline(time.Now().Add(waitLimit))
	var got strings.Builder
	for !strings.HasSuffix(got.String(), end) {
		if _, err := io.CopyN(&got, c, 1); err != nil {
			t.Fatalf("got %q and %v, want %q", got.String(), err, end)
		}
	}
	return got.String()
}
