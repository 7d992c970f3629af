package server_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/server"
	"qserver/replication/cluster"
)

func TestMemberWithoutRaftLogIsRefused(t *testing.T) {
	t.Parallel()
	nodes, flags := startCluster(t)
	dir := nodes[0].Dir
	for deadline := time.Now().Add(time.Minute); !cluster.IsMember(dir); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the node has not joined")
		}
	}
	nodes[0].Stop()
	log := filepath.Join(dir, "cluster", "log")
	must(t, os.RemoveAll(log))

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	s := newServer(t, server.Options{OnReady: func(*server.Server) { cancel() }}, append(flags, "-data", dir)...)
	if err := s.Run(ctx); !errors.Is(err, cluster.ErrLogMissing) || cli.ExitCode(err) != cli.ExitData {
		t.Errorf("got %v, want a missing log and exit status %d", err, cli.ExitData)
	}
	if _, err := os.Stat(log); !errors.Is(err, os.ErrNotExist) || !cluster.IsMember(dir) {
		t.Errorf("the directory has changed: log %v, member %v", err, cluster.IsMember(dir))
	}
}
