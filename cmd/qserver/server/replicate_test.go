package server_test

import (
	"context"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"

	"qserver/cmd/qserver/server"
	"qserver/cmd/qserver/servertest"
)

func TestRestartedMasterWarnsOfPossibleFailover(t *testing.T) {
	t.Parallel()
	warns := func(dir string) bool {
		var warned atomic.Bool
		log := slog.New(slog.NewTextHandler(writerFunc(func(line string) {
			warned.CompareAndSwap(false, strings.Contains(line, "qserver rejoin"))
		}), &slog.HandlerOptions{Level: slog.LevelWarn}))
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		options := server.Options{Log: log, OnReady: func(*server.Server) { cancel() }}
		must(t, newServer(t, options, "-sid", "1", "-data", dir).Run(ctx))
		return warned.Load()
	}
	dir := t.TempDir()
	if warns(dir) {
		t.Error("a master that never had a slave warns")
	}
	master := servertest.Start(t, "-sid", "1", "-data", dir)
	slave := servertest.Start(t, slaveOf(master)...)
	awaitText(t, slave, "/api/v1/replication", `"following"`)
	master.Stop()
	if !warns(dir) {
		t.Error("the master does not warn that its slave may have been promoted")
	}
}
