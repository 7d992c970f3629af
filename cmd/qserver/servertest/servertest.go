// Package servertest runs a real server inside a Go test. [Start] returns a [Server] that is ready for clients.
package servertest

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"qserver/cmd/qserver/config"
	"qserver/cmd/qserver/server"
)

// Server is a running server.
type Server struct {
	*server.Server
	Dir  string // the data directory
	Stop func() // shuts the server down before the test ends; further calls do nothing
}

// Start starts a server on free loopback ports, with a temporary data directory and -drain 0s, and waits until it is
// ready. flags are qserver's and override these defaults. The server stops when the test ends. An error fails the test,
// and a failed test prints the log.
func Start(t testing.TB, flags ...string) *Server {
	t.Helper()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatalf("start qserver: %v", err)
		}
	}

	defaults := []string{"-data", t.TempDir(), "-listen", "127.0.0.1:0", "-admin", "127.0.0.1:0", "-drain", "0s"}
	cfg, err := config.Parse(append(defaults, flags...), nil) // ignore the environment
	check(err)

	logFile, err := os.Create(filepath.Join(t.TempDir(), "log"))
	check(err)
	t.Cleanup(func() { finishLog(t, logFile, flags) })

	logHandler := slog.NewTextHandler(logFile, &slog.HandlerOptions{Level: cfg.LogLevel})
	ready := make(chan struct{})
	srv, err := server.New(cfg, server.Options{
		Log:     slog.New(logHandler),
		OnReady: func(*server.Server) { close(ready) },
	})
	check(err)

	runErr, stop := runInBackground(t, srv)
	t.Cleanup(stop)

	select {
	case <-ready:
	case err := <-runErr:
		check(err)
	case <-time.After(time.Minute):
		t.Fatal("qserver is not ready after a minute")
	}

	return &Server{Server: srv, Dir: cfg.Data, Stop: stop}
}

// finishLog closes the server's log, and prints it if the test has failed.
func finishLog(t testing.TB, logFile *os.File, flags []string) {
	logFile.Close()
	if t.Failed() {
		text, _ := os.ReadFile(logFile.Name())
		t.Logf("log of qserver %q:\n%s", flags, text)
	}
}

// runInBackground runs srv, and sends its result on the channel. stop shuts srv down, and fails the test on an error.
func runInBackground(t testing.TB, srv *server.Server) (result <-chan error, stop func()) {
	runErr := make(chan error, 1)

	// t.Context would end too early: the test's cleanups may still need the server.
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		runErr <- srv.Run(ctx)
		close(runErr) // so that a repeated stop does not block
	}()

	return runErr, func() {
		cancel()
		if err := <-runErr; err != nil {
			t.Errorf("qserver: %v", err)
		}
	}
}
