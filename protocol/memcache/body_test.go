package memcache_test

import (
	"fmt"
	"io"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/protocol/memcache"
	"qserver/storage"
)

// Bodies share a budget: those beyond it wait, but not for each other for ever, and one that stalls is closed.
func TestBodyBudget(t *testing.T) {
	const item = 64 << 10
	configure := func(s *memcache.Server, _ *storage.Options) { s.MaxItemSize, s.BodyMemory = item, 4*item } // of which large bodies leave the half to smaller ones
	set := func(c *client, part string) {
		c.send(fmt.Sprintf("set q 0 0 %d\r\n%s", item, part))
	}
	bubble(t, configure, func(t *testing.T, s *server) {
		part, rest := repeat("x", item/2+1), repeat("x", item/2-1)+"\r\n"
		var cs []*client
		var goOn []chan struct{}
		for range 3 {
			c, more := s.dial(), make(chan struct{})
			c.wantOpen()
			go func() {
				set(c, part)
				<-more
				c.send(rest)
			}()
			synctest.Wait()
			cs, goOn = append(cs, c), append(goOn, more)
		}
		for _, more := range goOn {
			close(more)
			synctest.Wait()
		}
		for _, c := range cs {
			c.want("STORED\r\n")
		}
	})
	bubble(t, configure, func(t *testing.T, s *server) {
		stalled, waiting := s.dial(), s.dial()
		stalled.wantOpen()
		waiting.wantOpen()
		set(stalled, repeat("x", item/2+1))
		go set(waiting, repeat("x", item)+"\r\n")
		waiting.want("STORED\r\n") // by the overdraft
		sleep(1)
		another := s.dial()
		another.wantOpen()
		go set(another, repeat("x", item-1)) // over half of the memory is in use
		sleep(15)
		stalled.wantEnd()
	})
}

func TestOversizedEnqueuesAreCounted(t *testing.T) {
	bubble(t, func(s *memcache.Server, _ *storage.Options) { s.MaxItemSize = 1 }, func(t *testing.T, s *server) {
		c := s.dial()
		c.do("set q 0 0 1\r\nx\r\n", "STORED\r\n")
		c.do("set q/pri=1 0 0 2\r\nxx\r\n", large)
		c.do("ms q 2\r\nxx\r\n", large)
		c.do("set new 0 0 2\r\nxx\r\n", large)
		c.do("cas q 0 0 2 1\r\nxx\r\n", large) // not an enqueue
		q, _ := s.Store.Queue([]byte("q"))
		if all := s.Store.Stats(); q.Refused != 2 || all.Refused != 3 || all.TooLarge != 3 {
			t.Errorf("got %d refused by q, %d in all, %d too large; want 2, 3, 3", q.Refused, all.Refused, all.TooLarge)
		}
	})
}

// Announced bodies that never come cost no memory of the budget.
func TestAnnouncedBodiesCostNothing(t *testing.T) {
	bubble(t, func(s *memcache.Server, _ *storage.Options) { s.BodyMemory = 128 << 10; s.MaxItemSize = 64 << 10 }, func(t *testing.T, s *server) {
		for range 500 {
			c := s.dial()
			c.wantOpen()
			c.send("set q 0 0 65536\r\n")
		}
		c := s.dial()
		c.do("set q 0 0 65536\r\n"+repeat("x", 65536)+"\r\n", "STORED\r\n")
		if got := s.Stats().StalledClosed; got != 0 {
			t.Errorf("got %d stalled connections closed, want none", got)
		}
	})
}

// A large body arrives in pieces of any size and comes back whole.
func TestLargeBodies(t *testing.T) {
	s := start(t, tcp, func(_ *memcache.Server, o *storage.Options) { o.Sync = storage.SyncNever })
	c := s.dial()
	for _, size := range []int{4095, 4096, 16 << 10, 16<<10 + 1, 64 << 10, 1<<20 + 3, 5 << 20} {
		body := make([]byte, size)
		for i := range body {
			body[i] = byte(i * 7)
		}
		c.do(fmt.Sprintf("set q 0 0 %d\r\n%s\r\n", size, body), "STORED\r\n")
		c.do("gets q/peek\r\n", fmt.Sprintf("VALUE q/peek 0 %d 0\r\n%s\r\nEND\r\n", size, body))
		c.do("get q\r\ndelete q\r\n", fmt.Sprintf("VALUE q 0 %d\r\n%s\r\nEND\r\nDELETED\r\n", size, body))
	}
}

// Refused bodies up to 256 MiB are swallowed without their memory.
func TestSwallowsAtBoundedMemory(t *testing.T) {
	s := start(t, tcp, func(s *memcache.Server, _ *storage.Options) { s.MaxItemSize, s.BodyMemory = 1<<20, 2<<20 })
	c := s.dial()
	const size = 32 << 20
	c.send(fmt.Sprintf("set q 0 0 %d\r\n", size))
	c.want(large) // at once
	chunk := repeat("set pwned 0 0 1\r\nx\r\n", 1000)
	left := size
	for ; left > len(chunk); left -= len(chunk) {
		c.send(chunk)
	}
	c.send(chunk[:left] + "\r\n")
	c.wantOpen()
	if _, there := s.store.Queue([]byte("pwned")); there {
		t.Error("a refused body was run as a command")
	}
}

// Peers whose bodies come by the byte hold up others for a second or so, and only if there is no memory for both.
func TestSlowBodiesHoldUpNobody(t *testing.T) {
	configure := func(s *memcache.Server, _ *storage.Options) { s.MaxItemSize, s.BodyMemory = 1<<20, 4<<20 }
	bubble(t, configure, func(t *testing.T, s *server) {
		over := make(chan struct{})
		var slow sync.WaitGroup
		defer slow.Wait()
		defer close(over)
		for range 4 {
			c := s.dial()
			c.wantOpen()
			c.send("set slow 0 0 1048576\r\n" + repeat("x", 1<<20-100))
			slow.Go(func() {
				for {
					select {
					case <-over:
						return
					case <-time.After(time.Second):
						c.send("x")
					}
				}
			})
		}
		for range 8 {
			c := s.dial()
			start := time.Now()
			c.send("set q 0 0 500000\r\n" + repeat("y", 500_000) + "\r\n")
			c.want("STORED\r\n")
			if took := time.Since(start); took > 1500*time.Millisecond {
				t.Errorf("a set took %v", took)
			}
		}
		if n := s.Stats().StalledClosed; n == 0 || n == 4 {
			t.Errorf("%d of 4 slow peers were closed, want as many as had to be", n)
		}
	})
}

// Peers that are quick enough wait for each other's memory, and none is closed.
func TestQuickBodiesWaitForEachOther(t *testing.T) {
	configure := func(s *memcache.Server, _ *storage.Options) { s.MaxItemSize, s.BodyMemory = 8<<20, 16<<20 }
	bubble(t, configure, func(t *testing.T, s *server) {
		var all sync.WaitGroup
		peers := testmode.Size[int64](10, 4)
		for range peers {
			c := s.dial()
			c.wantOpen()
			all.Go(func() {
				c.send("set q 0 0 8388608\r\n")
				for range 64 { // 10 MiB a second
					c.send(repeat("x", 128<<10))
					time.Sleep(12500 * time.Microsecond)
				}
				c.send("\r\n")
			})
		}
		all.Wait()
		synctest.Wait()
		if st := s.Stats(); st.StalledClosed != 0 || s.queue("q").Ready != peers {
			t.Errorf("%d peers were closed, %d of %d messages are there", st.StalledClosed, s.queue("q").Ready, peers)
		}
	})
}

// A few peers that stall in large bodies hold up no smaller ones, although they wait for memory themselves.
func TestLargeBodiesLeaveRoomForSmallerOnes(t *testing.T) {
	configure := func(s *memcache.Server, _ *storage.Options) { s.MaxItemSize, s.BodyMemory = 8<<20, 16<<20 }
	bubble(t, configure, func(t *testing.T, s *server) {
		for range 10 {
			c := s.dial()
			c.wantOpen()
			go c.send("set large 0 0 8388608\r\n" + repeat("x", 6<<20))
		}
		synctest.Wait()
		c := s.dial()
		c.wantOpen()
		start := time.Now()
		for range 10 {
			c.do("set q 0 0 100000\r\n"+repeat("y", 100_000)+"\r\n", "STORED\r\n")
		}
		if took := time.Since(start); took > 0 {
			t.Errorf("ten small bodies took %v", took)
		}
	})
}

// Peers that ask for large messages and don't read them fill up no memory, and hold up no small ones.
func TestUnreadRepliesAreBounded(t *testing.T) {
	const size = 8 << 20
	configure := func(s *memcache.Server, o *storage.Options) { s.BodyMemory, o.Memory = 2*size, 1<<20 }
	bubble(t, configure, func(t *testing.T, s *server) {
		c := s.dial()
		c.do(fmt.Sprintf("set large 0 0 %d\r\n%s\r\n", size, repeat("x", size)), "STORED\r\n")
		c.do("set small 0 0 100000\r\n"+repeat("y", 100_000)+"\r\n", "STORED\r\n")
		runtime.GC()
		before := heapBytes()
		for range 20 {
			nc, err := s.pipes.Dial()
			if err != nil {
				t.Fatal(err)
			}
			defer nc.Close()
			io.WriteString(nc, "get large/peek\r\n")
		}
		synctest.Wait()
		runtime.GC()
		if more := int64(heapBytes()) - int64(before); more > 4*size {
			t.Errorf("20 unread replies of 8 MiB take %d MiB", more>>20)
		}
		start := time.Now()
		c.do("get small\r\n", "VALUE small 0 100000\r\n"+repeat("y", 100_000)+"\r\nEND\r\n")
		if took := time.Since(start); took > 0 {
			t.Errorf("a get of a small message took %v", took)
		}
	})
}

// An mg without v loads the body, but its reply is short enough to be sent without blocking.
func TestShortReplyReleasesReplyMemory(t *testing.T) {
	s := start(t, tcp, nil)
	c := s.dial()
	c.do("set q 0 0 100000\r\n"+repeat("x", 100_000)+"\r\n", "STORED\r\n")
	for range 3 {
		c.do("mg q s\r\n", "HD s100000\r\n")
	}
	c.wantOpen() // the server has now finished with the last reply
	if got := s.ReplyMemory(); got != 0 {
		t.Errorf("got %d bytes charged to the reply budget, want 0", got)
	}
}
