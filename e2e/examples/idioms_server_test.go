//go:build e2e

package examples

import (
	"log/slog"
	"sync/atomic"
	"syscall"
	"testing"

	"qserver/cmd/qserver/config"
	"qserver/cmd/qserver/server"
	"qserver/e2e/support/faultfs"
	"qserver/e2e/support/harness"
)

// doomedServer is a real server in the test's process, whose update log can be made to fail.
type doomedServer struct {
	*server.Server
	disk   *faultfs.FS
	exited atomic.Bool
}

func startDoomedServer(t *testing.T) *doomedServer {
	t.Helper()
	dir := harness.DataDir(t) // unlike t.TempDir, it tolerates a late write: after a failure, Run may return before all files are closed

	// Unlike port 0, FreeAddress keeps other tests from getting the ports once this server has exited.
	flags := []string{"-data", dir, "-listen", harness.FreeAddress(t), "-admin", harness.FreeAddress(t), "-drain", "0s", "-ulim", "1MiB"}
	c, err := config.Parse(flags, nil)
	if err != nil {
		t.Fatal(err)
	}

	s := &doomedServer{disk: faultfs.New()}
	ready := make(chan struct{})
	s.Server, err = server.New(c, server.Options{
		FS:      s.disk,
		Log:     slog.New(slog.DiscardHandler),
		OnReady: func(*server.Server) { close(ready) },
	})
	if err != nil {
		t.Fatal(err)
	}

	result := make(chan error, 1)
	go func() {
		result <- s.Run(t.Context())
		s.exited.Store(true)
	}()
	t.Cleanup(func() { harness.Eventually(t, "the server's exit", s.exited.Load) })
	select {
	case <-ready:
	case err := <-result:
		t.Fatalf("qserver %q: %v", flags, err)
	}
	return s
}

// breakDisk makes the next commit fail, after which the server exits.
func (s *doomedServer) breakDisk() {
	s.disk.Inject(func(op faultfs.Op) error {
		if op.Kind == faultfs.Write {
			return syscall.EIO
		}
		return nil
	})
}
