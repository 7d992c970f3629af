package admin_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"testing"

	"qserver/admin"
	"qserver/storage"
)

type laggingCluster struct {
	fakeCluster
	err error
}

func (c *laggingCluster) CaughtUp(context.Context) error { return c.err }

type stalledCluster struct{ fakeCluster }

func (*stalledCluster) Stalled() error { return errors.New("no majority") }

type crowdedCluster struct{ fakeCluster }

func (*crowdedCluster) LeaderAccepts() error { return errors.New("too many connections") }

func TestReadyForEachPurpose(t *testing.T) {
	follower := fakeCluster{leader: http.NotFoundHandler()}
	for _, tt := range []struct {
		name     string
		writable error
		cluster  admin.Cluster
		draining bool
		want     string // the status of /readyz, for=workers, for=restart and for=leader
	}{
		{name: "healthy", want: "200 200 200 200"},
		{name: "disk full", writable: storage.ErrDiskFull, want: "503 200 200 200"},
		{name: "too few slaves", writable: storage.ErrFewSlaves, want: "503 200 200 200"},
		{name: "disk hangs", writable: storage.ErrDiskHangs, want: "503 503 503 503"},
		{name: "slave", writable: storage.ErrReadOnly, want: "503 503 503 503"},
		{name: "draining", cluster: &laggingCluster{}, draining: true, want: "503 503 503 503"},
		{name: "writes hang", cluster: &stalledCluster{}, want: "503 503 503 503"},
		{name: "follower", writable: storage.ErrReadOnly, cluster: &laggingCluster{follower, nil}, want: "200 200 200 503"},
		{name: "leader", cluster: &fakeCluster{}, want: "200 200 200 200"},
		{name: "leader at its limit", writable: storage.ErrReadOnly, cluster: &crowdedCluster{follower}, want: "503 200 200 503"},
		{name: "follower behind", writable: storage.ErrReadOnly, cluster: &laggingCluster{follower, errors.New("catching up")}, want: "200 200 503 503"},
	} {
		var log strings.Builder
		st, s := newStore(), &admin.Server{Cluster: tt.cluster, Log: slog.New(slog.NewTextHandler(&log, nil))}
		st.writable = tt.writable
		s.Attach(st)
		if tt.draining {
			s.Drain()
		}
		code := func(query string) int { return ask(t, s, "GET", "/readyz"+query).Code }
		got := fmt.Sprint(code(""), code("?for=workers"), code("?for=restart"), code("?for=leader"))
		if got != tt.want {
			t.Errorf("%s: got %s, want %s", tt.name, got, tt.want)
		}
		if got := code("?for=restarts"); got != 400 {
			t.Errorf("%s: an unknown purpose gets %d, want 400", tt.name, got)
		}

		hints := 0
		if strings.HasPrefix(tt.want, "503 200") {
			hints = 1
		}
		response := ask(t, s, "GET", "/readyz").Body.String()
		for where, text := range map[string]string{"the response": response, "the log of two checks": log.String()} {
			if got := strings.Count(text, "?for=workers"); got != hints {
				t.Errorf("%s: %s names ?for=workers %d times, want %d: %s", tt.name, where, got, hints, text)
			}
		}
	}
}
