package server_test

import (
	"bufio"
	"errors"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/server"
	"qserver/cmd/qserver/servertest"
	"qserver/storage/ulog"
)

// failingFS is the operating system's file system until fail is set; then every sync fails with EIO.
type failingFS struct {
	ulog.OS
	fail atomic.Bool
}

type failingFile struct {
	ulog.File
	fs *failingFS
}

func (f *failingFS) OpenFile(name string, flag int) (ulog.File, error) {
	file, err := f.OS.OpenFile(name, flag)
	if err != nil {
		return nil, err
	}
	return &failingFile{file, f}, nil
}

func (f *failingFile) Sync() error {
	if f.fs.fail.Load() {
		return syscall.EIO
	}
	return f.File.Sync()
}

// After a failed fsync the client is told that the outcome is unknown, and the server stops with exit code 74 and the reason.
func TestFailedSync(t *testing.T) { failSync(t) }

func BenchmarkTargetFailedSync(b *testing.B) {
	for b.Loop() {
		if took := failSync(b); took > time.Second {
			b.Errorf("the server took %v to stop, want at most a second", took)
		}
	}
}

// failSync returns how long a server takes to stop after a failed fsync.
func failSync(t testing.TB) time.Duration {
	fs, ready, ended := new(failingFS), make(chan struct{}), make(chan error, 1)
	s := newServer(t, server.Options{FS: fs, OnReady: func(*server.Server) { close(ready) }})
	go func() { ended <- s.Run(t.Context()) }()
	select {
	case <-ready:
	case err := <-ended:
		t.Fatal(err)
	}
	nc, err := net.Dial("tcp", s.Addr())
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	r := bufio.NewReader(nc)
	say := func(command string) string {
		t.Helper()
		if _, err := io.WriteString(nc, command); err != nil {
			t.Fatal(err)
		}
		reply, err := r.ReadString('\n')
		if err != nil {
			t.Fatal(err)
		}
		return reply
	}
	if got := say("set q 0 0 1\r\na\r\n"); got != "STORED\r\n" {
		t.Fatalf("got %q, want STORED", got)
	}
	fs.fail.Store(true)
	before := time.Now()
	if got := say("set q 0 0 1\r\nb\r\n"); !strings.HasPrefix(got, "SERVER_ERROR ") || !strings.Contains(got, "outcome unknown") {
		t.Errorf("got %q, want SERVER_ERROR with the words outcome unknown", got)
	}
	err = <-ended
	if cli.ExitCode(err) != cli.ExitIO || !errors.Is(err, syscall.EIO) || !strings.Contains(err.Error(), "update log failed: ") {
		t.Errorf("got %v with exit code %d, want the reason with %d", err, cli.ExitCode(err), cli.ExitIO)
	}
	if !strings.Contains(err.Error(), "if this error recurs") || !strings.Contains(err.Error(), "qserver repair") {
		t.Errorf("got %v, want advice for a lasting error", err)
	}
	return time.Since(before)
}

// writerFunc is called with each log line.
type writerFunc func(line string)

func (f writerFunc) Write(p []byte) (int, error) {
	f(string(p))
	return len(p), nil
}

// TestFirstCopyNotOpened shows that a new slave whose disk fails when it opens its first copy ends with an error.
func TestFirstCopyNotOpened(t *testing.T) {
	t.Parallel()
	master := servertest.Start(t, "-sid", "1")
	fs := new(failingFS)
	log := slog.New(slog.NewTextHandler(writerFunc(func(line string) {
		if strings.Contains(line, "snapshot from the master installed") {
			fs.fail.Store(true)
		}
	}), nil))
	s := newServer(t, server.Options{FS: fs, Log: log}, slaveOf(master)...)
	err := s.Run(t.Context())
	if !errors.Is(err, syscall.EIO) || !strings.Contains(err.Error(), "if this error recurs") {
		t.Errorf("got %v, want the disk's error with advice", err)
	}
}
