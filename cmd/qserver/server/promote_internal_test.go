package server

import (
	"errors"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"testing"

	"qserver/admin"
	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/config"
	"qserver/cmd/qserver/remote"
	"qserver/replication"
	"qserver/storage"
	"qserver/storage/folder"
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
			snapshot := folder.IncomingTree(slave.dataDir)
			if err := os.MkdirAll(filepath.Dir(snapshot), 0o700); err != nil {
				t.Fatal(err)
			}
			if err := createSnapshot(snapshot); err != nil {
				t.Fatal(err)
			}

			const force = true
			_, err := slave.promote(slave.store, force)
			if slave.store.Master() == noMaster {
				t.Fatalf("promote: got a master (error %v), want the server to remain a slave", err)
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

// TestRefusalsOfOlderRelease uses the responses of a 1.6 slave that cannot save its role.
func TestRefusalsOfOlderRelease(t *testing.T) {
	for step, want := range map[string]bool{"write /data/.role-123": true, "remove /data/role": true, "sync /data": false} {
		text := "q2:1978: save the role in the data directory: " + step + ": input/output error"
		if got := isFinalRefusal("q2:1978", &remote.RefusedError{Text: text}); got != want {
			t.Errorf("isFinalRefusal(%q) = %v, want %v", text, got, want)
		}
	}
}

// TestUnknownOutcomeIsNoFinalRefusal covers a slave that has exited with a role file that may not be durable.
func TestUnknownOutcomeIsNoFinalRefusal(t *testing.T) {
	refused := &remote.RefusedError{Text: "q2:1978: outcome unknown: save the role in the data directory: sync /data"}
	if isFinalRefusal("q2:1978", cli.WithCode(cli.ExitUnavailable, refused)) {
		t.Errorf("%q counts as a final refusal", refused)
	}
}
