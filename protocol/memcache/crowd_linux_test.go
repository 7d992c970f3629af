//go:build !portable

package memcache_test

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/protocol/memcache"
	"qserver/storage"
)

const enqueueJob = "set q 0 0 1\r\nx\r\n"

// crowdServer is a server with idle producers.
type crowdServer struct {
	*server
	disk      badDisk
	light     *atomic.Bool
	producers []*client
}

func startProducers(t testing.TB, n int) *crowdServer {
	s := &crowdServer{light: memcache.AllowCrowds(t)}
	s.start(t, n, func(*storage.Options) {})
	return s
}

func (s *crowdServer) start(t testing.TB, producers int, configure func(*storage.Options)) {
	s.server = start(t, tcp, func(_ *memcache.Server, o *storage.Options) {
		o.FS, o.Sync = &s.disk, storage.SyncEnqueue
		configure(o)
	})
	for range producers {
		c := s.dial()
		c.wantOpen()
		s.producers = append(s.producers, c)
	}
}

// stall blocks fsyncs until resume is called, or the test ends.
func (s *crowdServer) stall() (resume func()) {
	s.disk.slow.Lock()
	resume = sync.OnceFunc(s.disk.slow.Unlock)
	s.t.Cleanup(resume)
	return resume
}

// enqueueUntil lets all producers enqueue at once until done is true.
func (s *crowdServer) enqueueUntil(what string, done func() bool) {
	eventually(s.t, what, func() bool {
		resume := s.stall()
		for _, c := range s.producers {
			c.send(enqueueJob)
		}
		eventually(s.t, "the enqueues do not wait", func() bool { return s.Stats().Busy >= int64(len(s.producers)) })
		resume()
		for _, c := range s.producers {
			c.want("STORED\r\n")
		}
		return done()
	})
}

func (s *crowdServer) members() int {
	n, _ := s.Seated()
	return n
}

func startCrowd(t testing.TB, n int) *crowdServer {
	s := startProducers(t, n)
	s.gather()
	return s
}

// gather returns when all producers are in the crowd, and its dispatcher runs their commits.
func (s *crowdServer) gather() {
	s.ForceCrowd(true)
	eventually(s.t, "no crowd gathers", func() bool {
		before := s.CrowdCommits()
		for _, c := range s.producers {
			c.do(enqueueJob, "STORED\r\n")
		}
		return s.members() == len(s.producers) && s.CrowdCommits() > before
	})
}

func TestManyProducersGatherAndDisperse(t *testing.T) {
	s := startProducers(t, 40)
	s.enqueueUntil("no crowd gathers", func() bool { return s.CrowdCommits() > 0 })
	eventually(t, "the crowd outlasts its load", func() bool {
		for _, c := range s.producers {
			c.do(enqueueJob, "STORED\r\n")
		}
		return s.members() == 0
	})
}

func TestStalledCrowdHoldsUpNobody(t *testing.T) { testStalledCrowd(t) }

func BenchmarkTargetStalledCrowd(b *testing.B) {
	var member, other time.Duration
	for b.Loop() {
		m, o := testStalledCrowd(b)
		member, other = max(member, m), max(other, o)
	}
	b.ReportMetric(member.Seconds()*1000, "member-ms")
	b.ReportMetric(other.Seconds()*1000, "other-ms")
	testmode.Target(b, "a response during a stalled fsync", max(member, other), 50*time.Millisecond)
}

// testStalledCrowd returns how long a member and another client waited for a response that needs no disk.
func testStalledCrowd(t testing.TB) (member, other time.Duration) {
	s := startCrowd(t, 8)
	outsider, waiting := s.dial(), s.producers[1:]
	outsider.wantOpen()
	eventually(t, "the crowd's dispatcher never ran the stalled fsync", func() bool {
		s.gather()
		resume, before := s.stall(), s.CrowdCommits()
		for _, c := range waiting {
			c.send(enqueueJob)
		}
		time.Sleep(time.Millisecond)
		began := time.Now()
		outsider.wantOpen()
		other = time.Since(began)
		s.producers[0].wantOpen()
		member = time.Since(began)
		stalled := s.CrowdCommits() > before
		for _, c := range waiting {
			c.mu.Lock()
			if len(c.got) > 0 {
				t.Errorf("got %q before the fsync", c.got)
			}
			c.mu.Unlock()
		}
		resume()
		for _, c := range waiting {
			c.want("STORED\r\n")
		}
		return stalled
	})
	return member, other
}

func TestCrowdLearnsOfAFailedFsync(t *testing.T) {
	s := startCrowd(t, 4)
	s.broken = true
	s.disk.broken.Store(true)
	for _, c := range s.producers {
		c.send(enqueueJob)
	}
	for _, c := range s.producers {
		if line := c.line(); !strings.HasPrefix(line, "SERVER_ERROR ") {
			t.Errorf("got %q, want a server error", line)
		}
	}
}

func openSockets(t *testing.T) (n int) {
	files, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range files {
		if target, _ := os.Readlink("/proc/self/fd/" + f.Name()); strings.HasPrefix(target, "socket:") {
			n++
		}
	}
	return n
}

// A member's socket is outside the runtime's poller, and returns there for anything that blocks.
func TestCrowdMembersCanBlock(t *testing.T) {
	s := startProducers(t, 3)
	c, other := s.producers[0], s.producers[1]
	sockets := openSockets(t)
	wantSockets := func(most int) {
		t.Helper()
		eventually(t, "a connection has two descriptors", func() bool { return openSockets(t) <= most })
	}

	s.gather()
	large := repeat("y", 6<<20)
	c.send("set large 0 0 6291456\r\n" + large[:10])
	other.do(enqueueJob, "STORED\r\n")
	wantSockets(sockets)
	c.do(large[10:]+"\r\n", "STORED\r\n")
	c.wantOpen()

	s.gather()
	c.do("get large\r\n", "VALUE large 0 6291456\r\n"+large+"\r\nEND\r\n")

	s.gather()
	c.do("get empty/t=1\r\n", "END\r\n")

	s.gather()
	c.do(enqueueJob+"get later/t=60000\r\n", "STORED\r\n")
	eventually(t, "the get does not wait outside the crowd", func() bool { return s.store.Stats().Waiters == 1 && s.members() < 3 })
	other.do("set later 0 0 1\r\nz\r\n", "STORED\r\n")
	c.want("VALUE later/t=60000 0 1\r\nz\r\nEND\r\n")

	s.gather()
	wantSockets(sockets)
	c.close()
	if ready := s.queue("later").Ready; ready != 1 {
		t.Errorf("%d jobs of the closed connection are ready, want 1", ready)
	}
	other.send(repeat("x", 2*memcache.MaxLine))
	other.line()
	other.wantEnd()
	other.hangUp()
	if err := s.Shutdown(t.Context()); err != nil {
		t.Error(err)
	}
	s.producers[2].wantEnd()
	wantSockets(sockets - 5) // the server's four, and that of the client that hung up
}

// Producers and waiting workers keep changing their dispatchers. Each worker must get its producer's jobs once and in order.
func TestMovingConnectionsMissNothing(t *testing.T) {
	s := startProducers(t, 0)
	var stop atomic.Bool
	var clients sync.WaitGroup
	dial := func() func(request, response string) bool {
		nc, err := s.connect()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { nc.Close() })
		r := bufio.NewReader(nc)
		return func(request, response string) bool {
			nc.SetDeadline(time.Now().Add(waitLimit))
			io.WriteString(nc, request)
			got := make([]byte, len(response))
			_, err := io.ReadFull(r, got)
			if string(got) != response && !(err != nil && stop.Load()) {
				t.Errorf("%q: got %q and %v, want %q", request, got, err, response)
			}
			return string(got) == response
		}
	}
	var finished [6]atomic.Int64
	for q := range finished {
		produce, work := dial(), dial()
		clients.Go(func() {
			for i := 0; produce(fmt.Sprintf("set q%d %d 0 0\r\n\r\n", q, i), "STORED\r\n"); i++ {
			}
		})
		clients.Go(func() {
			key := fmt.Sprintf("q%d/close/open/t=600000", q)
			for work("get "+key+"\r\n", fmt.Sprintf("VALUE %s %d 0\r\n\r\nEND\r\n", key, finished[q].Load())) {
				finished[q].Add(1)
			}
		})
	}
	defer clients.Wait()
	defer s.Close() // while connections move
	defer stop.Store(true)
	for i := range 30 {
		s.ForceCrowd(i%2 == 0)
		s.light.Store(i%3 == 0)
		commits := s.CrowdCommits()
		for q := range finished {
			before := finished[q].Load()
			eventually(t, "a worker is stuck", func() bool { return finished[q].Load() > before })
		}
		eventually(t, "the crowd does not commit", func() bool { return i%2 == 1 || s.CrowdCommits() > commits })
	}
}
