package memcache_test

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/access"
	"qserver/protocol/memcache"
	"qserver/storage"
)

// refused is the answer to a command for which a user lacks a right.
func refused(permission access.Permission, queue string) string {
	return fmt.Sprintf("user user lacks the right %v for %s; an operator can give it with qserver passwd -rights", permission, queue)
}

// want is what a row of a table of permissions expects of a command for the queue q, which holds a message.
type want struct {
	command    string
	permission access.Permission // that it needs; 0: none
	answer     string            // for those who have it
}

const (
	noRight = access.Permission(0)
	value   = "VALUE q 0 1\r\na\r\nEND\r\n"
	all     = "all queues"
)

var textRights = []want{
	{"set q 0 0 1\r\nx\r\n", access.Put, "STORED\r\n"},
	{"add q 0 0 1\r\nx\r\n", access.Put, "NOT_STORED\r\n"},
	{"replace q 0 0 1\r\nx\r\n", access.Put, "STORED\r\n"},
	{"append q 0 0 1\r\nx\r\n", access.Put, "NOT_STORED\r\n"},
	{"prepend q 0 0 1\r\nx\r\n", access.Put, "NOT_STORED\r\n"},
	{"set q/delay=5 0 0 1\r\nx\r\n", access.Put, "STORED\r\n"},
	{"set q/fail 0 0 1\r\nx\r\n", access.Take, "NOT_STORED\r\n"},
	{"cas q 0 0 1 99999\r\nx\r\n", access.Take, "NOT_FOUND\r\n"},
	{"get q\r\n", access.Take, value},
	{"GET q\r\n", access.Take, value},
	{"gat 9 q\r\n", access.Take, value},
	{"get q/t=500\r\n", access.Take, "VALUE q/t=500 0 1\r\na\r\nEND\r\n"},
	{"get q/open\r\n", access.Take, "VALUE q/open 0 1\r\na\r\nEND\r\n"},
	{"get q/close/open\r\n", access.Take, "VALUE q/close/open 0 1\r\na\r\nEND\r\n"},
	{"get q/close\r\n", access.Take, "END\r\n"},
	{"get q/abort\r\n", access.Take, "END\r\n"},
	{"get q/info\r\n", access.Take, "END\r\n"},
	{"get q/peek\r\n", access.See, "VALUE q/peek 0 1\r\na\r\nEND\r\n"},
	{"delete q\r\n", access.Take, "NOT_FOUND\r\n"},
	{"set q/group=g/key=k 0 0 1\r\nx\r\n", access.Put, "STORED\r\n"},
	{"delete q/key=k\r\n", access.Put, "NOT_FOUND\r\n"},
	{"delete q/key=k/running\r\n", access.Put, "NOT_FOUND\r\n"},
	{"add q/callback=b 0 0 1\r\nx\r\n", access.Put, "STORED\r\n"},
	{"delete q/callback=none/close\r\n", access.Put, "NOT_FOUND\r\n"},
	{"delete q/callback=none/cancel\r\n", access.Put, "NOT_FOUND\r\n"},
	{"get q/callback=none/peek\r\n", access.See, "END\r\n"},
	{"delete q/bury\r\n", access.Take, "NOT_FOUND\r\n"},
	{"touch q 5\r\n", access.Take, "NOT_FOUND\r\n"},
	{"incr q/kick 1\r\n", access.Maintain, "0\r\n"},
	{"incr q/purge 1\r\n", access.Maintain, "1\r\n"},
	{"delete q/dead=1\r\n", access.Maintain, "NOT_FOUND\r\n"},
	{"set q/setname 0 0 1\r\nx\r\n", access.Take, "STORED\r\n"},
	{"incr q 1\r\n", noRight, "NOT_FOUND\r\n"},
	{"decr q 1\r\n", noRight, "NOT_FOUND\r\n"},
	{"flush q\r\n", access.Maintain, "END\r\n"},
	{"flush_all\r\n", access.Manage, "OK\r\n"},
	{"stats reset\r\n", access.Manage, "RESET\r\n"},
	{"verbosity 1\r\n", noRight, "OK\r\n"},

	{"ms q 1\r\nx\r\n", access.Put, "HD\r\n"},
	{"ms q 1 ME\r\nx\r\n", access.Put, "NS\r\n"},
	{"ms q 1 MR\r\nx\r\n", access.Put, "HD\r\n"},
	{"ms q 1 MA\r\nx\r\n", access.Put, "NS\r\n"},
	{"ms q 1 C99999\r\nx\r\n", access.Take, "NF\r\n"},
	{"ms q 1 Lfail\r\nx\r\n", access.Take, "NS\r\n"},
	{"mg q v\r\n", access.Take, "VA 1\r\na\r\n"},
	{"mg q v q\r\n", access.Take, "VA 1\r\na\r\n"},
	{"mg q v Linfo\r\n", access.Take, "EN\r\n"},
	{"mg q v Lpeek\r\n", access.See, "VA 1\r\na\r\n"},
	{"mg q\r\n", access.See, "HD\r\n"},
	{"mg q v u\r\n", access.See, "VA 1\r\na\r\n"},
	{"mg q/close\r\n", access.Take, "EN\r\n"},
	{"mg q T9\r\n", access.Take, "EN\r\n"},
	{"md q\r\n", access.Take, "NF\r\n"},
	{"md q C99999\r\n", access.Take, "NF\r\n"},
	{"md q Lkey=k\r\n", access.Put, "NF\r\n"},
	{"md q I\r\n", access.Take, "NF\r\n"},
	{"ma q/kick\r\n", access.Maintain, "HD\r\n"},
	{"ma q\r\n", noRight, "NF\r\n"},
	{"me q\r\n", access.Count, "ME q ready=1 reserved=0 delayed=0 dead=0 age_ms=0\r\n"},
	{"mn\r\n", noRight, "MN\r\n"},
}

// frame is a row for the binary protocol.
type frame struct {
	name       string
	code       byte
	extras     int // bytes
	key        string
	value      string
	cas        uint64
	permission access.Permission
	status     uint16 // for those who have it
	quiet      bool   // a success, or a miss, has no answer
}

var binaryRights = []frame{
	{"GET", 0x00, 0, "q", "", 0, access.Take, 0, false},
	{"GETQ", 0x09, 0, "q", "", 0, access.Take, 0, false},
	{"GETK", 0x0c, 0, "q", "", 0, access.Take, 0, false},
	{"GETKQ", 0x0d, 0, "q", "", 0, access.Take, 0, false},
	{"GAT", 0x1d, 4, "q", "", 0, access.Take, 0, false},
	{"GATQ", 0x1e, 4, "q", "", 0, access.Take, 0, false},
	{"GATK", 0x23, 4, "q", "", 0, access.Take, 0, false},
	{"GET peek", 0x00, 0, "q/peek", "", 0, access.See, 0, false},
	{"SET", 0x01, 8, "q", "x", 0, access.Put, 0, false},
	{"SETQ", 0x11, 8, "q", "x", 0, access.Put, 0, true},
	{"SET with a receipt", 0x01, 8, "q", "x", 99999, access.Take, 1, false},
	{"SET fail", 0x01, 8, "q/fail", "x", 0, access.Take, 5, false},
	{"ADD", 0x02, 8, "q", "x", 0, access.Put, 2, false},
	{"REPLACE", 0x03, 8, "q", "x", 0, access.Put, 0, false},
	{"REPLACE with a receipt", 0x03, 8, "q", "x", 99999, access.Take, 1, false},
	{"APPEND", 0x0e, 0, "q", "x", 0, access.Put, 5, false},
	{"DELETE", 0x04, 0, "q", "", 0, access.Take, 1, false},
	{"DELETEQ", 0x14, 0, "q", "", 0, access.Take, 1, false},
	{"DELETE with a receipt", 0x04, 0, "q", "", 99999, access.Take, 1, false},
	{"DELETE with a job key", 0x04, 0, "q/key=k", "", 0, access.Put, 1, false},
	{"TOUCH", 0x1c, 4, "q", "", 0, access.Take, 1, false},
	{"INCREMENT kick", 0x05, 20, "q/kick", "", 0, access.Maintain, 0, false},
	{"INCREMENT", 0x05, 20, "q", "", 0, noRight, 1, false},
	{"DECREMENT", 0x06, 20, "q", "", 0, noRight, 1, false},
	{"FLUSH", 0x08, 0, "", "", 0, access.Manage, 0, false},
	{"FLUSHQ", 0x18, 0, "", "", 0, access.Manage, 0, true},
	{"STAT reset", 0x10, 0, "reset", "", 0, access.Manage, 0, false},
	{"VERSION", 0x0b, 0, "", "", 0, noRight, 0, false},
}

// A retry in place does what a copy and an ack did, so it needs the permissions for both.
func TestRightsForARetryInPlace(t *testing.T) {
	for permissions, want := range map[access.Permission]string{
		access.Take:              "CLIENT_ERROR " + refused(access.Put, "queue q"),
		access.Put:               "CLIENT_ERROR " + refused(access.Take, "queue q"),
		access.Put | access.Take: "NF",
	} {
		users := newAccounts()
		users.allow("user", permissions.String()+"=*")
		bubble(t, func(s *memcache.Server, _ *storage.Options) { s.Accounts = users }, func(t *testing.T, s *server) {
			c := s.dial()
			c.do(loginLine("user", "pass"), "STORED\r\n")
			c.do("ms q 1 C99999 Lerror=0\r\nx\r\n", want+"\r\n")
		})
	}
}

// Every verb in each protocol, for users who have one right each: whoever lacks it is refused, and nothing happens. The stream stays in step.
func TestRights(t *testing.T) {
	for _, permission := range []access.Permission{access.Put, access.Take, access.Count, access.See, access.Maintain, access.Manage, access.Everything} {
		has := permission
		if has&access.Manage != 0 {
			has |= access.Maintain
		}
		if has&access.Maintain != 0 {
			has |= access.See
		}
		if has&access.See != 0 {
			has |= access.Count
		}
		users := newAccounts()
		users.allow("user", permission.String()+"=*")
		configure := func(s *memcache.Server, _ *storage.Options) { s.Accounts, s.AllowFlushAll = users, true }
		bubble(t, configure, func(t *testing.T, s *server) {
			other := s.dial()
			other.do(loginLine("other", users.users["other"]), "STORED\r\n")
			// try runs a command of a fresh connection, whose queue holds one message.
			try := func(name string, needs access.Permission, login string, run func(c *client, may bool) (got, want string)) {
				other.do("flush_all\r\nset q 0 0 1\r\na\r\n", "OK\r\nSTORED\r\n")
				before, denied := s.queue("q"), s.Stats().Denied
				c, may := s.dial(), has&needs == needs
				c.send(login)
				synctest.Wait()
				c.take(1000)
				if got, want := run(c, may); got != want {
					t.Errorf("%v: %q: got %q, want %q", permission, name, got, want)
				}
				after := s.queue("q")
				if !may && (after.Ready != 1 || after.TotalItems != before.TotalItems || after.TotalAcked != before.TotalAcked) {
					t.Errorf("%v: %q: it was refused, and the queue is now %+v", permission, name, after)
				}
				if got := s.Stats().Denied > denied; got == may {
					t.Errorf("%v: %q: counted as refused: got %v, want %v", permission, name, got, !may)
				}
				c.close()
			}
			for _, w := range textRights {
				try(w.command, w.permission, loginLine("user", "pass"), func(c *client, may bool) (got, want string) {
					want = w.answer + version
					if queue := "queue q"; !may {
						if strings.HasPrefix(w.command, "flush_all") || strings.HasPrefix(w.command, "stats") {
							queue = all
						}
						want = "CLIENT_ERROR " + refused(w.permission, queue) + "\r\n" + version
					}
					c.send(w.command + "version\r\n")
					return c.take(1000), want
				})
			}
			for _, f := range binaryRights {
				try(f.name, f.permission, binaryRequest(0x21, nil, "PLAIN", "\x00user\x00pass", 0, 0), func(c *client, may bool) (got, want string) {
					c.send(binaryRequest(f.code, make([]byte, f.extras), f.key, f.value, 7, f.cas) + binaryRequest(0x0a, nil, "", "", 8, 0))
					switch {
					case !may && (f.key == "" || f.key == "reset"):
						want = "32 " + refused(f.permission, all)
					case !may:
						want = "32 " + refused(f.permission, "queue q")
					case !f.quiet:
						want = fmt.Sprint(f.status)
					}
					if !may || !f.quiet {
						status, text := readFrame(c, 7)
						if got = fmt.Sprint(status); !may {
							got += " " + text
						}
					}
					readFrame(c, 8)
					return got, want
				})
			}
		})
	}
}

// Its users may be outdated, so a server that cannot run a command must send the client on instead of denying it.
func TestReadOnlyServerDoesNotDenyChanges(t *testing.T) {
	for reply, makeReadOnly := range map[string]func(*memcache.Server, *storage.Options){
		"read-only: this is a slave of 10.0.0.1:1978": func(_ *memcache.Server, o *storage.Options) {
			o.Master = "10.0.0.1:1978"
		},
		"no leader: DNS is down": func(s *memcache.Server, o *storage.Options) {
			s.Cluster, o.Consensus = unreachableLeader{}, noLeader{}
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			users := newAccounts()
			users.allow("user", "all=other")
			c := start(t, pipes, func(s *memcache.Server, o *storage.Options) {
				s.Accounts = users
				makeReadOnly(s, o)
			}).dial()
			c.do(loginLine("user", "pass"), "STORED\r\n")

			for _, command := range []string{"ms q 1\r\nx", "set q/setname 0 0 1\r\nx", "mg q v", "md q", "ma q/kick"} {
				c.do(command+"\r\n", "SERVER_ERROR "+reply+"\r\n")
			}
			c.do("get q/peek\r\n", "CLIENT_ERROR "+refused(access.See, "queue q")+"\r\n")
		})
	}
}

// readFrame reads a response with this opaque, and returns its status and its value.
func readFrame(c *client, opaque uint32) (status uint16, value string) {
	c.t.Helper()
	h := []byte(c.take(24))
	if len(h) < 24 || binary.BigEndian.Uint32(h[12:]) != opaque {
		c.t.Fatalf("got %q, want a response with the opaque %d", h, opaque)
	}
	body := c.take(int(binary.BigEndian.Uint32(h[8:])))
	return binary.BigEndian.Uint16(h[6:]), body[int(h[4])+int(binary.BigEndian.Uint16(h[2:])):]
}

// What a user may do depends on the queue. One refused key refuses a whole get, and noreply is refused in silence.
func TestRightsByQueue(t *testing.T) {
	users := newAccounts()
	users.allow("user", "put=mail.* take=mail.in see=mail.in,thumbs")
	configure := func(s *memcache.Server, _ *storage.Options) { s.Accounts, s.MaxItemSize = users, 1<<20 }
	bubble(t, configure, func(t *testing.T, s *server) {
		other := s.dial()
		other.do(loginLine("other", users.users["other"])+"set thumbs 0 0 1\r\na\r\nset pay 0 0 1\r\na\r\n", repeat("STORED\r\n", 3))
		c := s.dial()
		c.do(loginLine("user", "pass")+"set mail.in 0 0 1\r\na\r\nset mail.out 0 0 1\r\na\r\n", repeat("STORED\r\n", 3))
		deny := func(permission access.Permission, queue string) string {
			return "CLIENT_ERROR " + refused(permission, queue) + "\r\n"
		}

		large := repeat("flush_all\r\n", 50_000)
		c.do(fmt.Sprintf("set pay 0 0 %d\r\n%s\r\n", len(large), large), deny(access.Put, "queue pay"))
		c.do("delete pay noreply\r\n"+"get thumbs\r\n", deny(access.Take, "queue thumbs"))
		c.do("get mail.in mail.out\r\n", deny(access.Take, "queue mail.out"))
		c.do("get thumbs/peek mail.in/close pay/peek\r\n", deny(access.See, "queue pay"))
		c.do("get {pay}\r\nget pay|#|\r\n", repeat(deny(access.Take, "queue pay"), 2))
		c.do("mg cGF5 v b\r\n", deny(access.Take, "queue pay"))
		c.do("set "+repeat("\xff", 100)+" 0 0 1\r\nx\r\n", deny(access.Put, "queue "+repeat(`\xff`, 15)+`\...`))
		if q := s.queue("mail.in"); q.Ready != 1 {
			t.Errorf("a refused get has taken a message: %+v", q)
		}
		c.do("get mail.in thumbs/peek\r\n", "VALUE mail.in 0 1\r\na\r\nVALUE thumbs/peek 0 1\r\na\r\nEND\r\n")

		for _, command := range []string{"stats queues\r\n", "STATS\r\n", "dump_stats\r\n"} {
			c.send(command)
			synctest.Wait()
			text := c.take(1 << 20)
			if !strings.Contains(text, "mail.in") || !strings.Contains(text, "thumbs") || strings.Contains(text, "pay") || strings.Contains(text, "mail.out") {
				t.Errorf("%q lists other queues than mail.in and thumbs: %s", command, text)
			}
		}
	})
}

// Changed permissions count at once for open connections, also for one that waits for a message.
func TestRightsChange(t *testing.T) {
	users := newAccounts()
	bubble(t, func(s *memcache.Server, _ *storage.Options) { s.Accounts = users }, func(t *testing.T, s *server) {
		other, c, waits, stays := s.dial(), s.dial(), s.dial(), s.dial()
		other.do(loginLine("other", users.users["other"]), "STORED\r\n")
		c.do(loginLine("user", "pass")+"get q\r\n", "STORED\r\nEND\r\n")
		waits.do(loginLine("user", "pass"), "STORED\r\n")
		waits.send("get q/t=60000\r\n")
		stays.do(loginLine("user", "pass"), "STORED\r\n")
		stays.send("get p/t=60000\r\n")
		sleep(1)

		users.allow("user", "put=* take=p")
		if n := s.RenewUsers(); n != 0 {
			t.Errorf("other rights closed %d connections", n)
		}
		c.do("get q\r\n", "CLIENT_ERROR "+refused(access.Take, "queue q")+"\r\n")
		waits.want("END\r\n")
		stays.wantNothing()
		other.do("set q 0 0 1\r\na\r\nset p 0 0 1\r\nb\r\n", "STORED\r\nSTORED\r\n")
		stays.want("VALUE p/t=60000 0 1\r\nb\r\nEND\r\n")

		users.allow("user", "")
		s.RenewUsers()
		waits.do("get q\r\n", "VALUE q 0 1\r\na\r\nEND\r\n")
	})
}

// A client of another server has the permissions that the leader's accounts give.
func TestFollowerKeepsRights(t *testing.T) {
	users := newAccounts()
	users.allow("user", "put=*")
	clusterBubble(t, func(s *memcache.Server, _ *storage.Options) { s.Accounts = users }, func(t *testing.T, leader, follower *server) {
		c := follower.dial()
		c.do(loginLine("user", "pass")+"set q 0 0 1\r\na\r\nget q\r\n", "STORED\r\nSTORED\r\nCLIENT_ERROR "+refused(access.Take, "queue q")+"\r\n")
		users.allow("user", "take=*")
		follower.RenewUsers()
		leader.RenewUsers()
		c.do("get q\r\n", "VALUE q 0 1\r\na\r\nEND\r\n")
	})
}

// Refusals are logged once a minute for each user.
func TestRefusalsAreLogged(t *testing.T) {
	var log bytes.Buffer
	users := newAccounts()
	users.allow("user", "put=*")
	configure := func(s *memcache.Server, _ *storage.Options) {
		s.Accounts, s.Log = users, slog.New(slog.NewTextHandler(&log, nil))
	}
	bubble(t, configure, func(t *testing.T, s *server) {
		c := s.dial()
		c.do(loginLine("user", "pass"), "STORED\r\n")
		for range 2 {
			c.send(repeat("get q\r\n", 10))
			time.Sleep(time.Minute)
		}
	})
	if n := strings.Count(log.String(), `user=user right=take queue=q`); n != 2 {
		t.Errorf("got %d lines, want 2: %s", n, &log)
	}
}
