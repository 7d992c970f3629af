package server

import (
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"

	"qserver/admin"
	"qserver/cmd/qserver/config"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
	"qserver/internal/httpjson"
	"qserver/replication"
	"qserver/storage"
	"qserver/storage/datadir"
)

// TestSnapshotBlocksPromotion checks that a slave does not become the master beside a snapshot that its next start may
// install. Replication has already stopped, as it has when a refused promotion is repeated.
func TestSnapshotBlocksPromotion(t *testing.T) {
	snapshots := map[string]func(path string) error{
		"downloaded": func(path string) error { return os.WriteFile(path, nil, 0o600) },
		"unreadable": func(path string) error { return os.Symlink(path, path) }, // stands in for an I/O error
	}
	for name, createSnapshot := range snapshots {
		t.Run(name, func(t *testing.T) {
			slave := newStoppedSlave(t)
			snapshot := datadir.IncomingTree(slave.dataDir)
			if err := os.MkdirAll(filepath.Dir(snapshot), 0o700); err != nil {
				t.Fatal(err)
			}
			if err := createSnapshot(snapshot); err != nil {
				t.Fatal(err)
			}

			const force = true
			_, err := slave.promote(t.Context(), slave.store, force)
			if slave.store.Master() == noMaster {
				t.Fatalf("promote: got a master (error %v), want the server to remain a slave", err)
			}
			if code := roleErrorToJSON(err).Code; code != apitypes.CodeNotPromoted {
				t.Errorf("%v has the code %q, want not_promoted", err, code)
			}
			if status := httpStatusOf(err); status != http.StatusServiceUnavailable {
				t.Errorf("promote: got status %d (%v), want 503", status, err)
			}

			close(slave.replicationErrors)
			if reason := <-slave.replicationErrors; !errors.Is(reason, errReopen) {
				t.Errorf("reason to stop the instance: got %v, want %v", reason, errReopen)
			}
		})
	}
}

// TestWritableServerIsNoSlave covers the end of a promotion, when the store already accepts writes.
func TestWritableServerIsNoSlave(t *testing.T) {
	s := newStoppedSlave(t)
	s.replica.masterAddress = s.store.Master()
	s.replica.slave = &replication.Slave{Address: s.store.Master()}
	if err := s.store.Promote(); err != nil {
		t.Fatal(err)
	}

	if s.replica.currentSlave() != nil {
		t.Error("the server reports the role of a slave")
	}
}

// newStoppedSlave returns an instance whose store is in slave mode, but which is not replicating.
func newStoppedSlave(t *testing.T) *instance {
	t.Helper()

	dir := t.TempDir()
	store, err := storage.Open(dir, storage.Options{Master: "master.invalid:1978"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := store.Close(); err != nil {
			t.Error(err)
		}
	})

	return &instance{
		Server:            &Server{dataDir: dir, config: &config.Config{}, log: slog.New(slog.DiscardHandler)},
		web:               &admin.Server{},
		store:             store,
		replica:           &replica{store: store},
		replicationErrors: make(chan error, 1),
	}
}

func TestWhichRefusalsLetTheMasterResume(t *testing.T) {
	for _, tt := range []struct {
		status              int
		text, code, applied string
		final, remainsSlave bool
	}{
		{503, "reworded", "not_promoted", "no", true, true},
		{500, "data directory /outcome unknown", "not_promoted", "no", true, true},
		{500, "not promoted: /role:", "failed", "unknown", false, false},
		{500, "not promoted:", "not_promoted", "", false, false},
		{500, "not promoted:", "from_the_future", "no", true, false},
		{500, "not promoted:", "", "", false, false},
	} {
		slave := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			httpjson.Write(w, tt.status, apitypes.Error{Error: tt.text, Code: tt.code, Applied: tt.applied})
		}))
		client := replication.Client{Address: slave.Listener.Addr().String()}
		err := remote.Ask(t.Context(), client, http.MethodPost, replication.PromotePath, nil, new(any))
		slave.Close()

		if got := isFinalRefusal(err); got != tt.final {
			t.Errorf("%+v: isFinalRefusal = %v", tt, got)
		}
		if got := saysItRemainsSlave(err); got != tt.remainsSlave {
			t.Errorf("%+v: saysItRemainsSlave = %v", tt, got)
		}
	}
}
