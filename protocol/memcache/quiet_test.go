package memcache_test

import (
	"errors"
	"io"
	"net"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"qserver/protocol/memcache"
	"qserver/storage"
	"qserver/storage/settings"
)

const quietJob = "set q 0 0 1 noreply\r\nx\r\n"

// Whatever the reason for which an enqueue with noreply loses its job, no command that awaits a reply runs.
func TestRefusedQuietEnqueueEndsConnection(t *testing.T) {
	const setq, addq, replaceq, appendq = 0x11, 0x12, 0x13, 0x19
	extras := make([]byte, 8)
	for _, tt := range []struct {
		request string
		ends    bool
	}{
		{"set full 0 0 1 noreply\r\nx\r\n", true},
		{"set full/key=other 0 0 1 noreply\r\nx\r\n", true},
		{"add full/dedup=other 0 0 1 noreply\r\nx\r\n", true},
		{"add full/key=other 0 0 1 noreply\r\nx\r\n", true},
		{"replace full 0 0 1 noreply\r\nx\r\n", true},
		{"set paused 0 0 1 noreply\r\nx\r\n", true},
		{"add paused 0 0 1 noreply\r\nx\r\n", true},
		{"set q 0 0 11 noreply\r\n0123456789x\r\n", true},
		{"set q/bogus 0 0 1 noreply\r\nx\r\n", true},
		{"set q/join=cb:none 0 0 1 noreply\r\nx\r\n", true},
		{"append q 0 0 1 noreply\r\nx\r\n", true},

		// The client is told, or has lost no job.
		{"ms full 1 q\r\nx\r\n", false},
		{binaryRequest(setq, extras, "full", "x", 0, 0), false},
		{binaryRequest(setq, nil, "q", "x", 0, 0), false},
		{binaryRequest(appendq, nil, "q", "x", 0, 0), false},
		{"set full 0 0 1\r\nx\r\n", false},
		{quietJob, false},
		{"add full 0 0 1 noreply\r\nx\r\n", false},
		{"add full/key=k 0 0 1 noreply\r\nx\r\n", false},
		{"add full/dedup=d 0 0 1 noreply\r\nx\r\n", false},
		{"set full/dedup=d 0 0 1 noreply\r\nx\r\n", false},
		{repeat("add cb/callback=b 0 0 1 noreply\r\nx\r\n", 2), false},
		{"replace q 0 0 1 noreply\r\nx\r\n", false},
		{"replace q/key=k 0 0 1 noreply\r\nx\r\n", false},
		{"set q/fail 0 0 1 noreply\r\nx\r\n", false},
		{"cas q 0 0 1 7 noreply\r\nx\r\n", false},
		{"ms full/key=k 1 q ME\r\nx\r\n", false},
		{binaryRequest(addq, extras, "full", "x", 0, 0), false},
		{binaryRequest(replaceq, extras, "q", "x", 0, 0), false},
	} {
		bubble(t, func(s *memcache.Server, _ *storage.Options) { s.MaxItemSize = 10 }, func(t *testing.T, s *server) {
			s.dial().do("set full/key=k/dedup=d 0 0 1\r\nx\r\n", "STORED\r\n")
			s.set("full", "max_items=1")
			s.change("paused", func(v *settings.Values) error {
				v.Has |= settings.HasPause
				v.Pause = settings.Pause{Enqueue: true}
				return nil
			})

			next := "set next 0 0 1\r\nx\r\n"
			if tt.request[0] == 0x80 {
				next = binaryRequest(1, extras, "next", "x", 0, 0)
			}
			s.dial().send(tt.request + next)
			synctest.Wait()

			if ended := s.Stats().CurrConnections == 1; ended != tt.ends {
				t.Errorf("%q: the connection has ended: %v, want %v", tt.request, ended, tt.ends)
			}
			if ran := s.queue("next").Ready == 1; ran == tt.ends {
				t.Errorf("%q: the next command ran: %v, want %v", tt.request, ran, !tt.ends)
			}
		})
	}
}

// wantReset checks that the server resets the connection, which an orderly close would not do.
func wantReset(t *testing.T, nc net.Conn) {
	t.Helper()
	nc.SetReadDeadline(time.Now().Add(waitLimit))
	if _, err := io.Copy(io.Discard, nc); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the connection ended with %v, want a reset", err)
	}
}

// A producer that never reads learns with its next write that it is no longer served.
func TestQuietProducerIsReset(t *testing.T) {
	type scene struct {
		leader, follower *server
		client           halfCloser
	}
	for name, tt := range map[string]struct {
		first string
		then  func(*testing.T, scene)
	}{
		"refusal": {quietJob, func(t *testing.T, s scene) { s.client.send(t, "set q/bogus 0 0 1 noreply\r\nx\r\n") }},
		"refusal behind another command": {"set q 0 0 1\r\nx\r\n", func(t *testing.T, s scene) {
			s.client.send(t, "version\r\nset q/bogus 0 0 1 noreply\r\nx\r\n")
		}},
		"new leader": {quietJob, func(_ *testing.T, s scene) { s.leader.lead(s.follower) }},
		"shutdown":   {quietJob, func(t *testing.T, s scene) { s.leader.Shutdown(t.Context()) }},
	} {
		for _, through := range []string{"leader", "follower"} {
			for transport, encrypted := range map[string]bool{"tcp": false, "tls": true} {
				t.Run(name+"/"+through+"/"+transport, func(t *testing.T) {
					leader, follower := startCluster(t, tcp, nil)
					c := dialHalfCloser(t, map[string]*server{"leader": leader, "follower": follower}[through], encrypted)
					c.send(t, tt.first)
					eventually(t, "the job was not stored", func() bool { return leader.queue("q").Ready == 1 })

					tt.then(t, scene{leader, follower, c})
					wantReset(t, c)
				})
			}
		}
	}
}

// The kernel of a killed leader closes its connections in an orderly way, so the follower must know its producers.
func TestQuietProducerIsResetAfterLeaderDied(t *testing.T) {
	for name, request := range map[string]string{
		"text": quietJob, "meta": "ms q 1 q\r\nx\r\n", "binary": binaryRequest(0x11, make([]byte, 8), "q", "x", 0, 0),
	} {
		t.Run(name, func(t *testing.T) {
			ours, theirs, err := connected(tcp)
			if err != nil {
				t.Fatal(err)
			}
			follower := start(t, tcp, func(s *memcache.Server, _ *storage.Options) { s.Cluster = fixedLeader{ours} })
			c := dialHalfCloser(t, follower, false)
			c.send(t, request)

			if _, err := io.ReadFull(theirs, make([]byte, len(request))); err != nil {
				t.Error(err)
			}
			theirs.Close()
			if request == quietJob {
				wantReset(t, c)
				return
			}

			c.SetReadDeadline(time.Now().Add(waitLimit))
			if _, err := io.ReadAll(c); err != nil {
				t.Errorf("a producer that reads its errors got %v, want an orderly close", err)
			}
		})
	}
}

// The producer has written the jobs behind a refused one without an error, so it takes them for stored.
func TestJobsBehindRefusalAreStored(t *testing.T) {
	const jobs = 20
	for name, last := range map[string]string{
		"nothing": "",
		"ack":     "delete held noreply\r\n" + quietJob,
		"bury":    "set held/fail/bury 0 0 1 noreply\r\nx\r\n" + quietJob,
	} {
		t.Run(name, func(t *testing.T) {
			s := start(t, tcp, nil)
			c := dialHalfCloser(t, s, false)
			c.send(t, "set held 0 0 1\r\nx\r\nget held/lease=60\r\n")
			readUntil(t, c, "END\r\n")

			c.send(t, repeat("set q/bogus 0 0 1 noreply\r\nx\r\n"+quietJob, jobs)+last)
			wantReset(t, c)
			if stored, held := s.queue("q").Ready, s.queue("held").Reserved; stored != jobs || held != 1 {
				t.Errorf("%d jobs are stored and %d reserved, want %d and 1", stored, held, jobs)
			}
		})
	}
}

func TestProducerThatNeverPausesIsReset(t *testing.T) {
	bubble(t, nil, func(t *testing.T, s *server) {
		c := s.dial()
		c.send("set q/bogus 0 0 1 noreply\r\nx\r\n" + quietJob[:2])
		time.Sleep(3 * time.Second)
		c.send(quietJob[2:] + quietJob[:2])
		c.wantEnd()
	})
}

// A worker whose follow-up job is refused must run its job again. A lease outlives the connection.
func TestResetReleasesUnleasedJobs(t *testing.T) {
	bubble(t, nil, func(t *testing.T, s *server) {
		c := s.dial()
		c.do("set plain 0 0 1\r\nx\r\nset leased 0 0 1\r\nx\r\n", "STORED\r\nSTORED\r\n")
		c.do("get plain leased/lease=60\r\n", "VALUE plain 0 1\r\nx\r\nVALUE leased/lease=60 0 1\r\nx\r\nEND\r\n")
		c.send("set next/bogus 0 0 1 noreply\r\nx\r\ndelete plain\r\n")
		c.wantEnd()

		if q := s.queue("plain"); q.Items != 1 || q.Reserved != 0 {
			t.Errorf("the unleased job: got %+v, want it released", q)
		}
		if q := s.queue("leased"); q.Reserved != 1 {
			t.Errorf("the leased job: got %+v, want it reserved", q)
		}
	})
}
