package cluster_test

import (
	"bytes"
	"crypto/tls"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"qserver/replication/cluster"
)

func TestForwardedClientsAreEncrypted(t *testing.T) {
	settled(t, func(t *testing.T, g *group, _ *member, followers []*member) {
		const body, user = "a private body", "a private user"
		g.wires.mu.Lock()
		g.wires.recording = new(bytes.Buffer)
		g.wires.mu.Unlock()

		conn, _, err := followers[0].running().Connect(t.Context(), cluster.Client{User: user})
		g.require(err)
		defer conn.Close()
		_, err = io.WriteString(conn, body)
		g.require(err)
		_, err = io.ReadFull(conn, make([]byte, len(body))) // the echo
		g.require(err)

		if status := followers[0].request(t.Context(), "/", strings.NewReader(body)); status != http.StatusOK {
			t.Errorf("a forwarded request: got status %d, want 200", status)
		}

		g.wires.mu.Lock()
		defer g.wires.mu.Unlock()
		for _, text := range []string{body, user} {
			if bytes.Contains(g.wires.recording.Bytes(), []byte(text)) {
				t.Errorf("%q has crossed the network in plaintext", text)
			}
		}
	})
}

// Some applications connect for each request, so their handshakes must be cheap.
func TestForwardedClientsResumeASession(t *testing.T) {
	settled(t, func(t *testing.T, g *group, _ *member, followers []*member) {
		connect := func() tls.ConnectionState {
			conn, _, err := followers[0].running().Connect(t.Context(), cluster.Client{})
			g.require(err)
			defer conn.Close()
			return conn.(*tls.Conn).ConnectionState()
		}

		connect()
		if state := connect(); !state.DidResume || state.CurveID != tls.X25519MLKEM768 {
			t.Errorf("resumed: %v, key exchange: %v; want true and X25519MLKEM768", state.DidResume, state.CurveID)
		}
	})
}

func TestHandshakesOfManyClientsDoNotEvictEachOther(t *testing.T) {
	settled(t, func(t *testing.T, g *group, _ *member, followers []*member) {
		const count = cluster.MaxGreeting + 50
		follower := followers[0]
		g.wires.setDelay(time.Millisecond, follower.links(true, true)...)

		var clients sync.WaitGroup
		var failed atomic.Int32
		for range count {
			clients.Go(func() {
				conn, waited, err := follower.running().Connect(t.Context(), cluster.Client{})
				if waited || err != nil {
					failed.Add(1)
				}
				if conn != nil {
					conn.Close()
				}
			})
		}

		clients.Wait()
		time.Sleep(time.Second) // until the leader has seen them close
		if got := failed.Load(); got != 0 {
			t.Errorf("the first attempt has failed for %d of %d clients", got, count)
		}
	})
}

func TestWaitingForAHandshakeIsNotBeingWithoutALeader(t *testing.T) {
	settled(t, func(t *testing.T, g *group, leader *member, followers []*member) {
		const count, wait = 2 * cluster.MaxGreeting, 3 * time.Second
		follower, toLeader := followers[0], link{followers[0].at, leader.at}
		connectAll := func() (refused int32, took time.Duration) {
			begin := time.Now()
			var clients sync.WaitGroup
			var failed atomic.Int32
			for range count {
				clients.Go(func() {
					if conn, _, err := follower.running().Connect(t.Context(), cluster.Client{}); err != nil {
						failed.Add(1)
					} else {
						conn.Close()
					}
				})
			}
			clients.Wait()
			return failed.Load(), time.Since(begin)
		}

		g.wires.setDelay(250*time.Millisecond, toLeader)
		if refused, took := connectAll(); refused != 0 || took <= wait {
			t.Errorf("a slow leader: %d clients were refused in %v, want none, in more than %v", refused, took, wait)
		}
		g.wires.setDelay(0, toLeader)
		time.Sleep(time.Second) // until the leader has seen them close

		g.wires.set(true /* cut */, follower.links(true, true)...)
		if refused, took := connectAll(); refused != count || took > wait {
			t.Errorf("a lost leader: %d clients were refused in %v, want all within %v", refused, took, wait)
		}
	})
}
