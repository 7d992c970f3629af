package memcache_test

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"hash/crc32"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"qserver/internal/wallclock"
	"qserver/protocol/memcache"
	"qserver/storage"
	"qserver/storage/datadir"
	"qserver/storage/replica"
)

// fakeCluster connects the servers of a test. They share a store, as if each record of the leader's reached the others at once.
type fakeCluster struct {
	kind   transport
	tls    func() *tls.Config              // for forwarding clients
	leader atomic.Pointer[memcache.Server] // nil: there is none
}

const fakeVia = "follower"

// member is a server's view of a fakeCluster.
type member struct {
	*fakeCluster
	self *memcache.Server
}

func (m member) Leads() bool { return m.leader.Load() == m.self }

func (m member) HasLeader() bool { return m.leader.Load() != nil }

func (member) HashLogin(body []byte) uint64 { return uint64(crc32.ChecksumIEEE(body)) }

func (m member) Connect(_ context.Context, client memcache.Client) (net.Conn, bool, error) {
	leader := m.leader.Load()
	if leader == nil {
		return nil, true, errors.New("no leader")
	}
	if leader == m.self {
		return nil, false, nil
	}
	ours, theirs, err := connected(m.kind)
	if err != nil {
		return nil, false, err
	}
	if ours, theirs, err = secured(ours, theirs, m.tls()); err != nil {
		return nil, false, err
	}
	client.Via = fakeVia
	leader.ServeClient(theirs, client)
	return ours, false, nil
}

// connected returns the two ends of a connection.
func connected(kind transport) (a, b net.Conn, err error) {
	if kind == pipes {
		a, b = net.Pipe()
		return a, b, nil
	}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, nil, err
	}
	defer ln.Close()
	if a, err = net.Dial("tcp", ln.Addr().String()); err != nil {
		return nil, nil, err
	}
	b, err = ln.Accept()
	return a, b, err
}

// startCluster runs two servers with the same options, of which the first leads.
func startCluster(t testing.TB, kind transport, configure func(*memcache.Server, *storage.Options)) (leader, follower *server) {
	t.Helper()
	c := &fakeCluster{kind: kind, tls: sync.OnceValue(func() *tls.Config { return newTLSConfig(t) })}
	join := func(srv *memcache.Server, o *storage.Options) {
		srv.Cluster = member{c, srv}
		if configure != nil {
			configure(srv, o)
		}
	}
	leader = start(t, kind, join)
	c.leader.Store(leader.Server)
	follower = start(t, kind, func(srv *memcache.Server, o *storage.Options) {
		join(srv, o)
		srv.Store = leader.store
	})
	return leader, follower
}

// startFollower runs the same two servers for a test of the one that does not lead.
func startFollower(t testing.TB, kind transport, configure func(*memcache.Server, *storage.Options)) *server {
	_, follower := startCluster(t, kind, configure)
	return follower
}

// clusterBubble runs f in a bubble with these servers on pipes.
func clusterBubble(t *testing.T, configure func(*memcache.Server, *storage.Options), f func(t *testing.T, leader, follower *server)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		leader, follower := startCluster(t, pipes, configure)
		f(t, leader, follower)
	})
}

// lead makes a server the leader, and tells the one that was; nil: nobody leads.
func (s *server) lead(next *server) {
	c, last := s.Cluster.(member).fakeCluster, (*memcache.Server)(nil)
	if next == nil {
		last = c.leader.Swap(nil)
	} else {
		last = c.leader.Swap(next.Server)
	}
	last.LeadEnded()
}

// `printf … | nc` ends its side before it has read an answer.
func TestFollowerAnswersHalfClosed(t *testing.T) {
	s := startFollower(t, tcp, nil)
	c := s.dial()
	c.send("version\r\nset q 0 0 1\r\nx\r\nversion\r\nget q\r\nget none/t=60000\r\nversion\r\n")
	c.nc.(tcpStream).CloseWrite()
	c.want(version + "STORED\r\n" + version + "VALUE q 0 1\r\nx\r\nEND\r\nEND\r\n")
	c.wantEnd()
}

// The leader knows of a client's end at once: by FIN and by reset.
func TestFollowerNoticesHangUp(t *testing.T) {
	s := startFollower(t, tcp, nil)
	for name, end := range map[string]func(*client){"FIN": (*client).hangUp, "RST": (*client).reset} {
		t.Run(name, func(t *testing.T) {
			c := s.dial()
			c.send("get q/t=60000\r\n")
			eventually(t, "it never waited", func() bool { return s.store.Stats().Waiters == 1 })
			end(c)
			eventually(t, "it waits for ever", func() bool { return s.store.Stats().Waiters == 0 })
			s.dial().do("set q 0 0 1\r\nx\r\nget q\r\ndelete q\r\n", "STORED\r\nVALUE q 0 1\r\nx\r\nEND\r\nDELETED\r\n")
		})
	}
}

// A user who has logged in is the same one on the leader: the end of the account ends the connection there, too.
func TestFollowerKeepsUser(t *testing.T) {
	users := newAccounts()
	configure := func(s *memcache.Server, _ *storage.Options) { s.Accounts = users }
	clusterBubble(t, configure, func(t *testing.T, leader, follower *server) {
		c, local := follower.dial(), follower.dial()
		c.do(loginLine("user", "pass")+"set q 0 0 1\r\na\r\nget q\r\n", "STORED\r\nSTORED\r\nVALUE q 0 1\r\na\r\nEND\r\n")
		local.do(loginLine("user", "pass")+"version\r\n", "STORED\r\n"+version)
		users.set("user", "")
		if n := leader.RenewUsers(); n != 1 {
			t.Errorf("closed %d connections, want 1", n)
		}
		c.wantEnd()
		local.wantOpen()
		if q := leader.queue("q"); q.Ready != 1 {
			t.Errorf("got %+v, want the message ready", q)
		}
	})
}

// A client that reads nothing ends after 30 s, although it keeps sending, and what it holds is ready again.
func TestFollowerClosesDeafClient(t *testing.T) {
	clusterBubble(t, nil, func(t *testing.T, leader, follower *server) {
		leader.dial().do("set q 0 0 1000000\r\n"+repeat("x", 1_000_000)+"\r\n", "STORED\r\n")
		deaf, err := follower.pipes.Dial()
		if err != nil {
			t.Fatal(err)
		}
		defer deaf.Close()
		go deaf.Write([]byte(repeat("get q\r\n", 100_000)))
		sleep(29)
		if q := leader.queue("q"); q.Reserved != 1 {
			t.Errorf("after 29 s: got %+v, want it reserved", q)
		}
		sleep(3)
		if q := leader.queue("q"); q.Ready != 1 || follower.Stats().CurrConnections != 0 {
			t.Errorf("after 32 s: got %+v, %d connections, want it ready, and none", q, follower.Stats().CurrConnections)
		}
	})
}

func TestFollowerOverTLS(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, follower := startCluster(t, pipes, nil)
		s := serveTLS(t, follower, tls.NoClientCert)
		large := repeat("0123456789", 100_000)
		c := s.dialTLS()
		c.do("version\r\nset q 0 0 1000000\r\n"+large+"\r\nget q\r\n", version+"STORED\r\nVALUE q 0 1000000\r\n"+large+"\r\nEND\r\n")
		cutClient(c.nc)
		synctest.Wait()
		if q := leader.queue("q"); q.Ready != 1 {
			t.Errorf("after the client has gone: got %+v, want the message ready", q)
		}
	})
}

// When another server leads, connections end between two commands. What they held is ready, and new ones reach the new leader.
func TestLeaderChanges(t *testing.T) {
	body := repeat("x", 1_000_000)
	for _, tt := range []struct {
		name, send, got string // before the change
		after, rest     string // sent after it, and what is received until the end
	}{
		{"idle", "get q\r\n", "VALUE q 0 1000000\r\n" + body + "\r\nEND\r\n", "", ""},
		{"in an answer", "get q\r\n", "VALUE q 0 1000000\r\n", "", body + "\r\nEND\r\n"},
		{"in an answer, others behind it", "get q\r\nget q\r\nget q\r\n", "VALUE q 0 1000000\r\n", "", body + "\r\nEND\r\n"},
		{"in a body", "set new 0 0 10\r\nabc", "", "defghij\r\n", ""},
		{"without a leader's command", "version\r\n", version, "version\r\n", version},
	} {
		for _, through := range []string{"leader", "follower"} {
			t.Run(tt.name+"/"+through, func(t *testing.T) {
				clusterBubble(t, nil, func(t *testing.T, leader, follower *server) {
					leader.dial().do("set q 0 0 1000000\r\n"+body+"\r\n", "STORED\r\n")
					nc, err := map[string]*server{"leader": leader, "follower": follower}[through].pipes.Dial()
					if err != nil {
						t.Fatal(err)
					}
					defer nc.Close()
					go io.WriteString(nc, tt.send)
					got := make([]byte, len(tt.got))
					if _, err := io.ReadFull(nc, got); err != nil || string(got) != tt.got {
						t.Fatalf("before the change: got %.100q, %v", got, err)
					}
					synctest.Wait()
					leader.lead(follower)
					go io.WriteString(nc, tt.after)
					defer time.AfterFunc(5*time.Second, func() { nc.Close() }).Stop() // one that has run no command of a leader's stays open
					if rest, _ := io.ReadAll(nc); string(rest) != tt.rest {
						t.Errorf("after the change: got %.100q, want %.100q", rest, tt.rest)
					}
					synctest.Wait()
					if n := leader.queue("new").Items + leader.queue("q").Reserved; n != 0 {
						t.Errorf("%d messages are reserved or were stored in part, want none", n)
					}
					leader.dial().do("get q\r\n", "VALUE q 0 1000000\r\n"+body+"\r\nEND\r\n")
					if n := follower.Stats().Gets; n != 1 {
						t.Errorf("the new leader has run %d gets, want 1", n)
					}
				})
			})
		}
	}
}

// noLeader is what a store that belongs to a cluster needs to begin as a follower.
type noLeader struct{ storage.Consensus }

func (noLeader) Clock() *wallclock.Clock          { return new(wallclock.Clock) }
func (noLeader) InCluster() bool                  { return true }
func (noLeader) VerifyStore(datadir.Extent) error { return nil }
func (noLeader) Commit([]replica.Run) error       { return storage.ErrDeposed }
func (noLeader) Confirmed() bool                  { return false }
func (noLeader) AwaitConfirmed() error            { return storage.ErrDeposed }

// Without a leader each command is refused in its protocol, its body is skipped, and the connection goes on.
func TestNoLeader(t *testing.T) {
	configure := func(s *memcache.Server, o *storage.Options) {
		o.Consensus, s.AllowFlushAll, s.Wait = noLeader{}, true, time.Second
	}
	clusterBubble(t, configure, func(t *testing.T, leader, _ *server) {
		leader.lead(nil)
		c := leader.dial()
		for _, command := range []string{
			"set q 0 0 9\r\nget q\r\nxx\r\n", "add q 0 0 1\r\nx\r\n", "cas q 0 0 1 7\r\nx\r\n", "set q/fail 0 0 1\r\nx\r\n", "get q", "gets q/t=1000", "get a b", "get q/open",
			"get q/close", "get q/abort", "get q/close/open", "gat 10 q", "delete q", "delete q/release=1", "touch q 10", "incr q/kick 1", "flush_all", "flush q",
			"ms q 1\r\nx\r\n", "mg q v", "mg q v T10", "md q", "ma q/kick",
			"delete cb/callback=b/cancel", "delete cb/callback=b/close", "delete cb/callback=b/abort", "md cb/callback=b/cancel",
			"delete q/key=k", "delete q/key=k/running", "delete q/dead=7", "incr q/purge 1", "mg q T10",
			"get cb/callback=b/info", "get q/key=k/info",
		} {
			c.do(strings.TrimSuffix(command, "\r\n")+"\r\n", "SERVER_ERROR no leader\r\n")
			c.wantOpen()
		}
		quiet := leader.dial()
		quiet.send("set q 0 0 1 noreply\r\nx\r\n")
		quiet.wantEnd()
		binary := leader.dial()
		refused := "\x81\x01" + repeat("\x00", 5) + "\x84" + "\x00\x00\x00\x09" + "\x00\x00\x00\x07" + repeat("\x00", 8) + "no leader"
		for range 2 {
			binary.do(binaryRequest(1, make([]byte, 8), "q", "xx", 7, 0), refused)
		}
		c.do("get q/peek\r\n", "END\r\n")
	})
}

// unreachableLeader is a cluster whose leader this server cannot connect to.
type unreachableLeader struct{}

func (unreachableLeader) Leads() bool { return false }

func (unreachableLeader) HasLeader() bool { return true }

func (unreachableLeader) HashLogin(body []byte) uint64 { return member{}.HashLogin(body) }

func (unreachableLeader) Connect(context.Context, memcache.Client) (net.Conn, bool, error) {
	return nil, true, errors.New("no leader: DNS\nis down")
}

func TestFollowerSaysWhyItCannotForward(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := start(t, pipes, func(s *memcache.Server, o *storage.Options) {
			s.Cluster, o.Consensus = unreachableLeader{}, noLeader{}
		}).dial()
		for _, command := range []string{"set q 0 0 1\r\nx", "get q", "delete q", "ms q 1\r\nx", "mg q v"} {
			c.do(command+"\r\n", "SERVER_ERROR no leader: DNS is down\r\n")
		}
	})
}

// A shutdown does not wait for clients that are handed through, and cuts no answer.
func TestFollowerShutdown(t *testing.T) {
	clusterBubble(t, nil, func(t *testing.T, leader, follower *server) {
		idle, waits := follower.dial(), follower.dial()
		idle.do("set q 0 0 1\r\nx\r\nget q\r\n", "STORED\r\nVALUE q 0 1\r\nx\r\nEND\r\n")
		waits.send("get none/t=60000\r\n")
		synctest.Wait()
		ctx, cancel := context.WithCancel(t.Context())
		cancel() // else it would wait for what is held in its store, which is the leader's here
		begin := time.Now()
		follower.Shutdown(ctx)
		if took := time.Since(begin); took > 0 {
			t.Errorf("it took %v", took)
		}
		idle.wantEnd()
		if q := leader.queue("q"); q.Ready != 1 || leader.queue("none").Waiters != 0 {
			t.Errorf("got %+v, want the message ready, and nobody waiting", q)
		}
	})
}

// fixedLeader is a cluster whose leader is at the other end of a connection.
type fixedLeader struct{ conn net.Conn }

func (fixedLeader) Leads() bool { return false }

func (fixedLeader) HasLeader() bool { return true }

func (fixedLeader) HashLogin(body []byte) uint64 { return member{}.HashLogin(body) }

func (f fixedLeader) Connect(context.Context, memcache.Client) (net.Conn, bool, error) {
	return f.conn, false, nil
}

// election is a member whose first client waits for a leader: it receives from the channel twice.
type election struct {
	member
	step chan struct{}
	over atomic.Bool
}

func (e *election) Connect(ctx context.Context, client memcache.Client) (net.Conn, bool, error) {
	waited := !e.over.Swap(true)
	if waited {
		<-e.step
		<-e.step
	}
	conn, _, err := e.member.Connect(ctx, client)
	return conn, waited, err
}

// A client that hangs up while it waits for a leader gets no job, and stores none that it would resend. It keeps
// the job whose follow-up is dropped.
func TestClientGivesUpOnLeader(t *testing.T) {
	const set, setq, get = 0x01, 0x11, 0x00
	extras := make([]byte, 8)
	for _, tt := range []struct {
		name, request string
		stays         bool
		dropsAck      bool  // the ack behind the request must not run
		want          int64 // ready jobs, of which there was one
	}{
		{name: "get", request: "get q\r\n", want: 1},
		{name: "blocking get", request: "get q/t=60000\r\n", want: 1},
		{name: "meta get", request: "mg q/t=60000 v q\r\nmn\r\n", want: 1},
		{name: "binary get", request: binaryRequest(get, nil, "q", "", 0, 0), want: 1},
		{name: "meta set", request: "ms q 1\r\nx\r\n", dropsAck: true, want: 1},
		{name: "binary set", request: binaryRequest(set, extras, "q", "x", 0, 0), dropsAck: true, want: 1},
		{name: "text set", request: "set q 0 0 1\r\nx\r\n", want: 2},
		{name: "quiet meta set", request: "ms q 1 q\r\nx\r\n", want: 2},
		{name: "quiet binary set", request: binaryRequest(setq, extras, "q", "x", 0, 0), want: 2},
		{name: "patient get", request: "get q\r\n", stays: true, want: 0},
		{name: "patient meta set", request: "ms q 1\r\nx\r\n", stays: true, want: 2},
	} {
		for _, winner := range []string{"other node", "same node"} {
			for transport, encrypted := range map[string]bool{"tcp": false, "tls": true} {
				t.Run(tt.name+"/"+winner+"/"+transport, func(t *testing.T) {
					step := make(chan struct{})
					var first *memcache.Server
					other, follower := startCluster(t, tcp, func(s *memcache.Server, _ *storage.Options) {
						s.GetMode = memcache.GetRemove // a get that runs loses its job
						if first = cmp.Or(first, s); s != first {
							s.Cluster = &election{member: s.Cluster.(member), step: step}
						}
					})
					worker := other.dial()
					worker.do("set q 0 0 1\r\nx\r\nset running 0 0 1\r\nx\r\n", "STORED\r\nSTORED\r\n")
					worker.send("gets running/lease=600\r\n")
					receipt := strings.Fields(worker.line())[4]

					ack := "delete running/id=" + receipt + "\r\n"
					if tt.request[0] == 0x80 {
						ack = binaryRequest(0x04, nil, "running/id="+receipt, "", 0, 0)
					}
					c := dialHalfCloser(t, follower, encrypted)
					c.send(t, tt.request+ack)
					step <- struct{}{}
					if !tt.stays {
						c.hangUp(t)
						eventually(t, "the hang-up did not arrive", follower.SeesHangUp)
					}
					if winner == "same node" {
						other.lead(follower)
					}
					step <- struct{}{}

					if tt.dropsAck {
						c.SetReadDeadline(time.Now().Add(waitLimit))
						if replies, err := io.ReadAll(c); err != nil || other.queue("running").Items != 1 {
							t.Errorf("got %q and %v, want an end before the ack", replies, err)
						}
					} else {
						eventually(t, "the ack was not served", func() bool { return other.queue("running").Items == 0 })
					}
					if got := other.queue("q"); got.Ready != tt.want || got.Items != tt.want {
						t.Errorf("got %+v, want %d ready jobs", got, tt.want)
					}
				})
			}
		}
	}
}

// The leader groups connections by their client's address, which must not be the follower's.
func TestLeaderSeesAddressOfForwardedClient(t *testing.T) {
	leader, follower := startCluster(t, tcp, nil)
	c := follower.dial()
	c.do("set q 0 0 1\r\nx\r\nget q\r\n", "STORED\r\nVALUE q 0 1\r\nx\r\nEND\r\n")

	want := c.nc.LocalAddr().String()
	if workers, _ := leader.store.Workers(); len(workers) != 1 || workers[0].Address != want {
		t.Errorf("got %+v, want one worker at %s", workers, want)
	}
}

// deposed is the consensus of a leader that has been replaced, and has not noticed.
type deposed struct{ noLeader }

func (deposed) Commit([]replica.Run) error { return nil }

// Such a leader does not know what its successor has stored.
func TestDeposedLeaderReportsNothingMissing(t *testing.T) {
	configure := func(s *memcache.Server, o *storage.Options) { o.Consensus, s.AllowFlushAll = deposed{}, true }
	bubble(t, configure, func(t *testing.T, s *server) {
		if err := s.store.Promote(); err != nil {
			t.Fatal(err)
		}

		for _, command := range []string{
			"delete cb/callback=b/cancel", "delete cb/callback=b/close", "delete q/dead=7",
			"delete q/id=7", "delete q", "touch q 10", "incr q/kick 1", "incr q/purge 1",
		} {
			c := s.dial()
			c.send(command + "\r\n")
			if got := c.line(); !strings.HasPrefix(got, "SERVER_ERROR outcome unknown") {
				t.Errorf("%s: got %q, want an unknown outcome", command, got)
			}
		}
	})
}
