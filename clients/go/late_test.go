package qserver

import (
	"bufio"
	"crypto/tls"
	"net"
	"os"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/harness"
)

func TestStuckWriteEndsWhenTheLeaderChanges(t *testing.T) {
	t.Parallel()
	c, nodes := fakeCluster(t, "leader", "follower")
	cn := openAt(t, c, 0)
	nodes[0].frozen.Store(true)
	nodes[1].report("leader", "second")

	start := time.Now()
	_, err := cn.exchange(t.Context(), must(c.config.newRequest(verbSet, "q", noFlags, make([]byte, 32<<20))))
	if took := time.Since(start); !os.IsTimeout(err) || took >= c.config.timeout {
		t.Errorf("got %v after %v, want an early timeout", err, took)
	}
}

func TestFailedTLSConnectionClosesWithoutWaitingToWrite(t *testing.T) {
	dir := t.TempDir()
	pair := must(tls.LoadX509KeyPair(harness.NewAuthority(t, dir, "ca").Issue(t, dir, "server", 1)))

	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe() // blocks each write, as a full send buffer does
		go tls.Server(far, &tls.Config{Certificates: []tls.Certificate{pair}}).Handshake()
		socket := tls.Client(near, &tls.Config{InsecureSkipVerify: true})
		wantError(t, socket.Handshake(), nil)
		cn := &conn{socket: socket, timeout: time.Second}
		cn.r = bufio.NewReader(cn)

		start := time.Now()
		_, err := cn.receiveMany(1)
		if took := time.Since(start); !os.IsTimeout(err) || took != cn.timeout {
			t.Errorf("got %v after %v, want a timeout after %v", err, took, cn.timeout)
		}
	})
}

func TestLateConnectionsShareOneQuestionPerSecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const conns, wait = 50, 5 * time.Second
		var q inquiry
		var questions, aborts atomic.Int32
		ask := func(turn int) string {
			questions.Add(1)
			return []string{"first", "first", "first", "second"}[turn]
		}

		start := time.Now()
		for range conns {
			w := &lateWatch{leaderChanged: func() bool { return q.leaderSince(start, ask) == "second" }}
			w.abort = func() {
				aborts.Add(1)
				go w.add(-1, wait)
			}
			w.add(1, wait)
			time.Sleep(7 * time.Millisecond)
		}

		time.Sleep(wait)
		for second, wantAborts := range []int32{0, 0, 0, 0, conns} {
			if asked, aborted := questions.Load(), aborts.Load(); asked != int32(second) || aborted != wantAborts {
				t.Errorf("%d s late: %d questions and %d aborts, want %[1]d and %[4]d", second, asked, aborted, wantAborts)
			}
			time.Sleep(time.Second)
		}
	})
}

func TestAnswerOlderThanTheConnectionIsIgnored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q inquiry
		ask := func(int) string { return "first" }
		q.leaderSince(time.Now(), ask)

		time.Sleep(lateAfter / 2)
		if got := q.leaderSince(time.Now(), ask); got != "" {
			t.Errorf("a newer connection got the answer %q, want none", got)
		}
	})
}

func TestProgressDuringAQuestionKeepsTheConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &lateWatch{abort: func() { t.Error("the watch aborted a transfer that is not late") }}
		w.leaderChanged = func() bool {
			w.add(-1, 0)
			w.add(1, 0)
			return true
		}

		w.add(1, 0)
		time.Sleep(lateAfter * 3 / 2)
		w.add(-1, 0)
		time.Sleep(time.Minute)
	})
}
