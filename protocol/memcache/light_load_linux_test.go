//go:build !portable

package memcache_test

import (
	"errors"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/protocol/memcache"
	"qserver/storage"
)

// startLight returns a server under a light load, whose n producers are on the crowd loop.
func startLight(t testing.TB, n int) *crowdServer {
	s := startProducers(t, n)
	s.light.Store(true)
	s.enqueueUntil("the producers do not share their loop", func() bool { return s.members() == n })
	return s
}

// waitOnLoop leaves worker's get for key waiting on the crowd loop, where all other connections must be.
func (s *crowdServer) waitOnLoop(worker *client, key string) {
	worker.send("get " + key + "\r\n")
	eventually(s.t, "the worker does not wait on the crowd loop", func() bool {
		return s.store.Stats().Waiters == 1 && s.members() == int(s.Stats().CurrConnections)
	})
}

func TestLightLoadLeavesTheCrowdLoopWhenItEnds(t *testing.T) {
	s := startLight(t, 4)

	s.light.Store(false)
	s.enqueueUntil("the connections do not return to their own dispatchers", func() bool {
		onLoop, first := s.Seated()
		return onLoop == 0 && first == 2
	})
	if commits := s.CrowdCommits(); commits != 0 {
		t.Errorf("%d commits are counted for a crowd, but none has formed", commits)
	}
}

func TestLightLoadWithoutFastFsyncsUsesTheFirstDispatcher(t *testing.T) {
	for name, configure := range map[string]func(*storage.Options){
		"slow disk":  func(*storage.Options) { memcache.TreatDisksAsSlow() },
		"min-slaves": func(o *storage.Options) { o.MinSlaves, o.MinSlavesTimeout = 1, time.Millisecond },
		"sync never": func(o *storage.Options) { o.Sync = storage.SyncNever },
	} {
		t.Run(name, func(t *testing.T) {
			s := &crowdServer{light: memcache.AllowCrowds(t)}
			s.start(t, 3, configure)
			s.light.Store(true)

			s.dial().send("get empty/t=600000\r\n")
			eventually(t, "the producers and the worker do not share the first dispatcher", func() bool {
				for _, c := range s.producers {
					c.send(enqueueJob)
					c.line() // without slaves, the first ones time out
				}
				_, first := s.Seated()
				return first == 4
			})
		})
	}
}

func TestLightLoadKeepsClusterOnOwnDispatchers(t *testing.T) {
	memcache.AllowCrowds(t).Store(true)
	leader, _ := startCluster(t, tcp, nil)
	for range 4 {
		c := leader.dial()
		for range 20 { // a connection can move only when it is idle between requests
			c.wantOpen()
		}
	}
	if _, first := leader.Seated(); first != 2 {
		t.Errorf("got %d of 4 connections on the first of two dispatchers, want 2", first)
	}
}

func TestLightLoadKeepsABusyWorkerAwayFromFsyncs(t *testing.T) {
	s := startLight(t, 1)
	producer, worker := s.producers[0], s.dial()

	const jobs = 1000
	producer.do(repeat("set backlog 0 0 1 noreply\r\nx\r\n", jobs)+enqueueJob, "STORED\r\n")
	s.waitOnLoop(worker, "first/t=600000")
	producer.do("set first 0 0 1\r\nx\r\n", "STORED\r\n")
	worker.want("VALUE first/t=600000 0 1\r\nx\r\nEND\r\n")

	eventually(t, "a worker with a backlog stays on the crowd loop", func() bool {
		worker.do("get backlog/close/open\r\n", "VALUE backlog/close/open 0 1\r\nx\r\nEND\r\n")
		return s.members() == 1
	})
	s.waitOnLoop(worker, "empty/t=600000")
}

// Jobs also come from the HTTP API, and from delays that end.
func TestLightLoadWakesAWorkerForAJobFromElsewhere(t *testing.T) {
	s := startLight(t, 1)
	worker := s.producers[0]
	session := s.store.NewSession()
	defer session.Close()

	for range 3 {
		s.waitOnLoop(worker, "other/close/open/t=600000")
		_, err := session.Enqueue([]byte("other"), storage.PutRequest{})
		if err := errors.Join(err, session.Commit()); err != nil {
			t.Fatal(err)
		}
		worker.want("VALUE other/close/open/t=600000 0 0\r\n\r\nEND\r\n")
	}
}

// A get's timeout puts the socket into the runtime's poller, where each packet would wake another thread.
func TestLightLoadLeavesThePollerAfterATimeout(t *testing.T) {
	s := startLight(t, 1)
	worker, sockets := s.producers[0], openSockets(t)

	worker.do("get empty/t=1\r\n", "END\r\n")
	eventually(t, "the socket stays in the poller, or has two descriptors", func() bool {
		return s.Unpolled() == 1 && openSockets(t) <= sockets
	})

	s.waitOnLoop(worker, "empty/t=600000")
	worker.hangUp()
	eventually(t, "the hang-up is not noticed", func() bool { return s.store.Stats().Waiters == 0 })
}

func TestStalledLightLoadHoldsUpNobody(t *testing.T) { testStalledLightLoad(t) }

func BenchmarkTargetStalledLightLoad(b *testing.B) {
	var slowest time.Duration
	for b.Loop() {
		slowest = max(slowest, testStalledLightLoad(b))
	}
	b.ReportMetric(slowest.Seconds()*1000, "ack-ms")
	testmode.Target(b, "an ack during a stalled fsync", slowest, 50*time.Millisecond)
}

// testStalledLightLoad stalls the fsync that the loop runs for one producer, so that the syncer blocks for the next.
// A worker must still get jobs and ack them. It returns how long the first ack took.
func testStalledLightLoad(t testing.TB) (took time.Duration) {
	s := startLight(t, 3)
	worker := s.dial()

	// On a busy machine the watchdog may suspect the disk beforehand, and the loop then runs no fsync or write itself.
	eventually(t, "the worker waits for the loop's stalled fsync, or the loop runs none", func() bool {
		s.waitOnLoop(worker, "jobs/t=600000")

		resume, before := s.stall(), s.LoopHandOffs()
		giveUp := time.AfterFunc(2*time.Second, resume)
		s.producers[0].send("set jobs 0 0 1\r\nx\r\n")
		worker.want("VALUE jobs/t=600000 0 1\r\nx\r\nEND\r\n")

		began := time.Now()
		s.producers[1].send(enqueueJob)
		worker.do("delete jobs\r\n", "DELETED\r\n")
		took = time.Since(began)

		worker.send("get jobs/t=600000\r\n")
		eventually(t, "the worker does not wait again", func() bool { return s.store.Stats().Waiters == 1 })
		s.producers[2].send("set jobs 0 0 1\r\ny\r\n")
		worker.want("VALUE jobs/t=600000 0 1\r\ny\r\nEND\r\n")
		worker.do("delete jobs\r\n", "DELETED\r\n")

		replies := 0
		for _, c := range s.producers {
			c.mu.Lock()
			replies += len(c.got)
			c.mu.Unlock()
		}
		duringStall := giveUp.Stop()
		if duringStall && replies > 0 {
			t.Error("a producer got a reply before the fsync")
		}

		handedOff := s.LoopHandOffs() > before
		resume()
		for _, c := range s.producers {
			c.want("STORED\r\n")
		}
		return duringStall && handedOff
	})
	return took
}
