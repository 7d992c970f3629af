package server

import (
	"io/fs"
	"os"
	"strings"
	"testing"
	"testing/fstest"

	"qserver/cmd/qserver/cli"
	"qserver/storage"
)

func TestRecoveryText(t *testing.T) {
	var r recovery
	if got, want := r.text(), "recovery"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	r.set("replaying the update log", 30, 120)
	if got, want := r.text(), "recovery: replaying the update log: 25 %"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestOpenErrorExplainsPermission(t *testing.T) {
	s := Server{dataDir: t.TempDir()}
	if err := s.openError(fs.ErrPermission); !strings.Contains(err.Error(), "chown -R USER "+s.dataDir) || cli.ExitCode(err) != cli.ExitCreate {
		t.Errorf("%v with exit code %d, want what to do and %d", err, cli.ExitCode(err), cli.ExitCreate)
	}
}

func TestOpenErrorAdvisesNoRepairOnClusterNode(t *testing.T) {
	s := Server{dataDir: t.TempDir()}
	if err := s.openError(storage.ErrCorrupt); !strings.Contains(err.Error(), "qserver repair") {
		t.Errorf("single server: got %v, want advice to repair", err)
	}
	if err := os.CopyFS(s.dataDir, fstest.MapFS{"cluster/identity": {Data: []byte("corrupt")}}); err != nil {
		t.Fatal(err)
	}
	if err := s.openError(storage.ErrCorrupt); strings.Contains(err.Error(), "qserver repair") || !strings.Contains(err.Error(), "empty data directory") {
		t.Errorf("cluster node: got %v, want advice to start empty", err)
	}
}
