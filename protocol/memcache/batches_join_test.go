package memcache_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"qserver/access"
	"qserver/protocol/memcache"
	"qserver/protocol/memcache/wire"
	"qserver/storage"
)

// openWithMember opens the batch r:NAME, with a member in q that keeps it unfinished.
func openWithMember(c *client, name string) {
	c.do(fmt.Sprintf("ms r 1 Lcallback=%s\r\nx\r\nms q 1 Ljoin=r:%[1]s\r\nx\r\n", name), "HD\r\nHD\r\n")
}

func TestRefusedQuietMemberAbortsItsBatch(t *testing.T) {
	smallItems := func(s *memcache.Server, _ *storage.Options) { s.MaxItemSize = 10 }
	bubble(t, smallItems, func(t *testing.T, s *server) {
		c := s.dial()
		openWithMember(c, "bystander")
		aborted := "CLIENT_ERROR " + storage.ErrBatchAborted.Error() + "\r\n"
		badToken := "CLIENT_ERROR bad token in command line format\r\n"

		for i, refusal := range []struct{ command, reply string }{
			{"add q/join=r:NAME 0 0 1 noreply\r\nx\r\n", ""},
			{"set q/join=r:NAME 0 0 70000 noreply\r\n" + strings.Repeat("x", 70000) + "\r\n", ""},
			{"set {r}/typo/join=NAME 0 0 1 noreply\r\nx\r\n", ""},
			{"set q/join=r:NAME/dedup=" + strings.Repeat("x", 250) + " 0 0 1 noreply\r\nx\r\n", ""},
			{"append q/join=r:NAME 0 0 1 noreply\r\nx\r\n", ""},
			{"ms q 1 ME q Ljoin=r:NAME\r\nx\r\n", "NS\r\n"},
			{"ms q 1 q Ljoin=r:NAME Tx\r\nx\r\n", badToken},
			{"set q/join=r:NAME x 0 1 noreply\r\nx\r\n", ""},
			{"ms q 1 Tx Ljoin=r:NAME q\r\nx\r\n", badToken},
			{"ms q 1 q Lgroup=Acme Corp,join=r:NAME\r\nx\r\n", badToken},
			{"ms " + strings.Repeat("q", 251) + " 1 q Ljoin=r:NAME\r\nx\r\n", wire.ErrFormat.Error() + "\r\n"},
		} {
			name := fmt.Sprint("b", i)
			openWithMember(c, name)
			command := strings.Replace(refusal.command, "NAME", name, 1)
			s.dial().do(command, refusal.reply)
			synctest.Wait()
			c.do("delete r/callback="+name+"/close\r\n", aborted)

			before := s.store.Stats().LSN
			s.dial().do(command, refusal.reply)
			synctest.Wait()
			if written := s.store.Stats().LSN - before; written != 0 {
				t.Errorf("%.40q: a second refusal wrote %d records, want none", command, written)
			}
		}

		// Neither a reported refusal nor that of an unrelated job aborts a batch.
		c.do("add q/join=r:bystander 0 0 1\r\nx\r\nadd q 0 0 1 noreply\r\nx\r\n", "NOT_STORED\r\n")
		c.do("delete r/callback=bystander/close\r\n", "DELETED\r\n")
	})
}

// Clients reconnect without telling the producer, whose close then arrives on a new connection.
func TestQuietMemberThatEndsTheConnectionAbortsItsBatch(t *testing.T) {
	for name, command := range map[string]string{
		"space after join":  "set q/join=r:b/group=Acme Inc 0 0 1 noreply\r\nx\r\n",
		"space before join": "set r/group=Acme Inc/join=b 0 0 1 noreply\r\nx\r\n",
		"bad length":        "set q/join=r:b 0 0 -1 noreply\r\nx\r\n",
		"bad chunk":         "set q/join=r:b 0 0 1 noreply\r\nxyz\r\n",
		"meta":              "ms q/join=r:b/group=Acme Inc 1 q\r\nx\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(*memcache.Server, *storage.Options) {}, func(_ *testing.T, s *server) {
				c := s.dial()
				openWithMember(c, "b")
				c.send(command)
				synctest.Wait()
				s.dial().do("delete r/callback=b/close\r\n", "CLIENT_ERROR "+storage.ErrBatchAborted.Error()+"\r\n")
			})
		})
	}
}

func TestResentQuietMemberAbortsNothing(t *testing.T) {
	bubble(t, func(*memcache.Server, *storage.Options) {}, func(_ *testing.T, s *server) {
		c := s.dial()
		openWithMember(c, "b")
		c.send(strings.Repeat("add q/join=r:b/dedup=r1 0 0 1 noreply\r\nx\r\n", 2))
		c.do("ms q 1 ME q Ljoin=r:b,dedup=r1\r\nx\r\n", "NS\r\n")
		c.do("delete r/callback=b/close\r\n", "DELETED\r\n")
	})
}

func TestJobOutsideTheBatchPreventsSuccess(t *testing.T) {
	bubble(t, func(*memcache.Server, *storage.Options) {}, func(t *testing.T, s *server) {
		c := s.dial()
		openWithMember(c, "b")
		c.do("set q/dedup=r1 0 0 1\r\nx\r\nset q/dedup=r2 0 0 1\r\nx\r\nset q/key=k 0 0 1\r\nx\r\n", strings.Repeat("STORED\r\n", 3))

		for range 2 { // a resend does not count again
			c.send("add q/join=r:b/dedup=r1 0 0 1 noreply\r\nx\r\n")
			c.do("ms q 1 Ljoin=r:b,dedup=r2\r\nx\r\nadd q/join=r:b/key=k 0 0 1\r\nx\r\n", "HD\r\nNOT_STORED\r\n")
		}
		for b := range s.store.Batches() {
			if b.Total != 4 || b.Removed != 3 {
				t.Errorf("got %#v, want one member and three removed jobs", b.BatchStatus)
			}
		}
		c.do("delete r/callback=b/close\r\n", "DELETED\r\n")
	})
}

func TestRefusedQuietMemberWithoutKeyOptions(t *testing.T) {
	bubble(t, func(s *memcache.Server, _ *storage.Options) { s.NoKeyOptions = true }, func(_ *testing.T, s *server) {
		c := s.dial()
		openWithMember(c, "b")
		openWithMember(c, "bystander")
		s.dial().send("set q/join=r:bystander x 0 1 noreply\r\nx\r\n") // only a queue's name
		s.dial().do("ms q 1 q Lgroup=Acme Inc,join=r:b\r\nx\r\n", wire.ErrFlag.Error()+"\r\n")
		synctest.Wait()

		c.do("md r Lcallback=bystander,close\r\n", "HD\r\n")
		c.do("md r Lcallback=b,close\r\n", "CLIENT_ERROR "+storage.ErrBatchAborted.Error()+"\r\n")
	})
}

// A server that cannot abort the batch now might accept its close a moment later.
func TestQuietMemberEndsThePipelineOnASlave(t *testing.T) {
	asSlave := func(_ *memcache.Server, o *storage.Options) { o.Master = "127.0.0.1:0" }
	bubble(t, asSlave, func(_ *testing.T, s *server) {
		c := s.dial()
		c.do("get r/callback=b/info\r\n", "END\r\n")
		c.send("set q/join=r:b 0 0 1 noreply\r\nx\r\ndelete r/callback=b/close\r\n")
		c.wantEnd()
	})
}

func TestJoiningNeedsPutOnBothQueues(t *testing.T) {
	users := newAccounts()
	users.allow("user", "put=q")
	bubble(t, func(s *memcache.Server, _ *storage.Options) { s.Accounts = users }, func(_ *testing.T, s *server) {
		owner, stranger := s.dial(), s.dial()
		owner.do(loginLine("other", users.users["other"]), "STORED\r\n")
		stranger.do(loginLine("user", "pass"), "STORED\r\n")
		openWithMember(owner, "b")

		denied := "CLIENT_ERROR " + refused(access.Put, "queue r") + "\r\n"
		stranger.do("set q/join=r:b 0 0 1\r\nx\r\n", denied)
		stranger.do("set r/join=q:b 0 0 1\r\nx\r\n", denied)
		stranger.do("get r/callback=b/info\r\n", denied)
		stranger.do("get q/callback=b/info\r\n", "END\r\n")
		stranger.do("ms q 1 q Ljoin={r}:b\r\nx\r\n", denied)
		owner.do("delete r/callback=b/close\r\n", "DELETED\r\n") // the quiet refusal has not aborted it
	})
}
