package memcache_test

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"qserver/protocol/memcache"
	"qserver/storage"
)

const (
	setJob = "set q 0 0 1\r\nx\r\n"
	gotJob = "VALUE q 0 1\r\nx\r\nEND\r\n"
)

// inBackground starts a drain of at most a minute, and waits until it blocks.
func inBackground(t *testing.T, drain func(context.Context) bool) <-chan bool {
	drained := make(chan bool, 1)
	go func() {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		drained <- drain(ctx)
	}()
	synctest.Wait()
	return drained
}

func TestDrainLeader(t *testing.T) {
	clusterBubble(t, nil, func(t *testing.T, leader, follower *server) {
		slow, idle := leader.dial(), leader.dial()
		slow.do(setJob+"get q\r\n", "STORED\r\n"+gotJob)
		idle.do(setJob+setJob, "STORED\r\nSTORED\r\n")
		drained := inBackground(t, leader.DrainLeader)
		idle.do("get q/t=60000\r\n", "END\r\n")
		sleep(30)
		idle.wantEnd()
		other := follower.dial()
		other.do("get q\r\n", gotJob)
		slow.do("delete q\r\n", "DELETED\r\n")
		sleep(1) // now unleased deliveries pause
		other.do("get q\r\n", "END\r\n")
		other.do("gat 60 q\r\n", gotJob)
		if len(drained) > 0 {
			t.Fatal("the drain did not wait for a job that began during it")
		}
		sleep(5)
		if len(drained) == 0 || <-drained {
			t.Error("want the drain to give up after a pause of five seconds")
		}
	})
}

func TestDrainFollower(t *testing.T) {
	clusterBubble(t, nil, func(t *testing.T, leader, follower *server) {
		worker := follower.dial()
		worker.do(setJob+setJob+"get q\r\n", "STORED\r\nSTORED\r\n"+gotJob)
		drained := inBackground(t, func(ctx context.Context) bool { return leader.DrainFollower(ctx, fakeVia) })
		sleep(30)
		worker.do("get q\r\n", "END\r\n")
		leader.dial().do("get q\r\n", gotJob)
		worker.do("delete q\r\n", "DELETED\r\n")
		if !<-drained {
			t.Error("the drain waited for another node's client")
		}
		worker.wantEnd()
	})
}

func TestFollowerLost(t *testing.T) {
	clusterBubble(t, nil, func(t *testing.T, leader, follower *server) {
		direct, holder, waiter := leader.dial(), follower.dial(), follower.dial()
		direct.do(setJob+setJob+setJob+"get q\r\n", "STORED\r\nSTORED\r\nSTORED\r\n"+gotJob)
		holder.do("get q\r\n", gotJob)
		unread, theirs := net.Pipe()
		defer unread.Close()
		leader.ServeClient(theirs, memcache.Client{Via: fakeVia})
		unread.Write([]byte("get q\r\n"))
		synctest.Wait()
		waiter.send("get q/t=60000\r\n")
		synctest.Wait()
		leader.FollowerLost(fakeVia)
		sleep(1)
		session := leader.store.NewSession()
		defer session.Close()
		for range 2 {
			if d, ok, err := session.Reserve([]byte("q"), storage.ReserveOptions{}); !ok || d.Deliveries != 0 {
				t.Errorf("got %d earlier attempts, ready %t, %v; want 0", d.Deliveries, ok, err)
			}
		}
		direct.do("delete q\r\n", "DELETED\r\n")
	})
}

// The reply to a get may be lost with a follower, so neither the connection's end nor the lease's lapse is the job's fault.
func TestLostFollowerCountsNoAttempt(t *testing.T) {
	for _, get := range []string{"get q\r\n", "get q/lease=10\r\n"} {
		for alive, want := range map[bool]uint32{true: 1, false: 0} {
			configure := func(s *memcache.Server, _ *storage.Options) {
				s.FollowerAlive = func(context.Context, string) bool { return alive }
			}
			clusterBubble(t, configure, func(t *testing.T, leader, _ *server) {
				leader.dial().do(setJob, "STORED\r\n")
				ours, theirs := net.Pipe()
				leader.ServeClient(theirs, memcache.Client{Via: fakeVia})
				ours.Write([]byte(get))
				synctest.Wait()
				ours.Close()
				sleep(11)
				session := leader.store.NewSession()
				defer session.Close()
				if d, ok, err := session.Peek([]byte("q")); !ok || d.Deliveries != want {
					t.Errorf("%q, follower alive %t: got %d attempts, ready %t, %v; want %d", get, alive, d.Deliveries, ok, err, want)
				}
			})
		}
	}
}
