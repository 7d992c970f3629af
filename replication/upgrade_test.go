package replication_test

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"

	"qserver/replication"
	"qserver/storage/queue"
)

func TestSlaveMustAnnounceItsFormat(t *testing.T) {
	handler := newNode(t, 1, quick()).lead().handler()
	s := slaveOver(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if got, want := r.Header.Get("Qserver-Records"), strconv.Itoa(queue.NewestFormat); got != want {
			t.Errorf("the slave announces format %q, want %s", got, want)
		}
		r.Header.Del("Qserver-Records")
		handler.ServeHTTP(w, r)
	}))
	err := replication.Once(s.in, t.Context())
	if refused, ok := errors.AsType[*replication.Refused](err); !ok || refused.Code != replication.CodeProtocol || !strings.Contains(refused.Text, "upgrade the slave") {
		t.Errorf("got %v, want a refusal that asks for an upgrade", err)
	}
}

// slaveOver serves handler, and returns a slave of it that does not connect yet.
func slaveOver(t *testing.T, handler http.Handler) *node {
	web := httptest.NewUnstartedServer(handler)
	web.Config.ConnContext = replication.ConnContext
	web.Start()
	t.Cleanup(web.Close)

	s := newNode(t, 2, quick()).openAsSlave()
	s.in.Address = web.Listener.Addr().String()
	return s
}

// wantSnapshotUnlessTooOld lets the new slave s connect once.
func wantSnapshotUnlessTooOld(t *testing.T, s *node, tooOld bool) {
	t.Helper()
	err := replication.Once(s.in, t.Context())

	want := replication.ErrSnapshotReady.Error()
	if tooOld {
		want = "runs qserver 1.8, but 2.0 replicates only with 1.9 or later: upgrade to 1.9 first, or stop all nodes"
	}
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want %q", err, want)
	}
}

var peerVersions = map[string]bool{"1.8.0": true, "1.9.0+0123456789ab": false, "": false} // true: too old

func TestMasterRefusesSlaveBefore19(t *testing.T) {
	for version, tooOld := range peerVersions {
		t.Run(version, func(t *testing.T) {
			s := slaveOver(t, newNode(t, 1, quick()).lead().handler())
			s.in.Version = version
			wantSnapshotUnlessTooOld(t, s, tooOld)
		})
	}
}

func TestSlaveRefusesMasterBefore19(t *testing.T) {
	for version, tooOld := range peerVersions {
		t.Run(version, func(t *testing.T) {
			master := newNode(t, 1, quick()).lead().handler()
			s := slaveOver(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/api/v1/status" {
					fmt.Fprintf(w, `{"version":%q}`, version)
					return
				}
				master.ServeHTTP(withoutVersionHeader{w}, r)
			}))
			wantSnapshotUnlessTooOld(t, s, tooOld)
		})
	}
}

// withoutVersionHeader makes a master's response to an upgrade look like that of a release before 2.0.
type withoutVersionHeader struct{ http.ResponseWriter }

func (w withoutVersionHeader) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, buffered, err := http.NewResponseController(w.ResponseWriter).Hijack()
	return renamingConn{conn}, buffered, err
}

type renamingConn struct{ net.Conn }

func (c renamingConn) Write(p []byte) (int, error) {
	return c.Conn.Write(bytes.Replace(p, []byte("Qserver-Version:"), []byte("Qserver-Ignored:"), 1))
}
