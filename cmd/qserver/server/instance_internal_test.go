package server

import (
	"errors"
	"log/slog"
	"syscall"
	"testing"

	"qserver/admin"
	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/config"
	"qserver/e2e/support/faultfs"
	"qserver/protocol/memcache"
	"qserver/replication"
	"qserver/storage"
)

// A leader whose Raft log fails is deposed, and its store fails. The first of these may be what stops the instance.
func TestFailedInstanceIsNotReopened(t *testing.T) {
	store, fs := openOnFaultFS(t)
	fs.Inject(func(faultfs.Op) error { return syscall.EIO })
	enqueueOne(store)
	<-store.Failed()

	wantExitInsteadOfReopening(t, store)
}

func TestInstanceThatCannotCloseIsNotReopened(t *testing.T) {
	store, fs := openOnFaultFS(t)
	enqueueOne(store)
	fs.Inject(func(op faultfs.Op) error {
		if op.Kind == faultfs.Sync {
			return syscall.EIO
		}
		return nil
	})

	wantExitInsteadOfReopening(t, store)
}

func openOnFaultFS(t *testing.T) (*storage.Store, *faultfs.FS) {
	fs := faultfs.New()
	store, err := storage.Open(t.TempDir(), storage.Options{FS: fs})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { store.Close() })
	return store, fs
}

// enqueueOne tries to store a job.
func enqueueOne(store *storage.Store) {
	session := store.NewSession()
	defer session.Close()

	if _, err := session.Enqueue([]byte("mail"), storage.PutRequest{}); err == nil {
		_ = session.Commit()
	}
}

func wantExitInsteadOfReopening(t *testing.T, store *storage.Store) {
	t.Helper()

	s := &instance{
		Server:    &Server{ports: new(ports), config: &config.Config{}, log: slog.New(slog.DiscardHandler)},
		web:       &admin.Server{},
		memcached: &memcache.Server{Store: store},
		store:     store,
		replica:   &replica{store: store, master: &replication.Master{}},
	}
	err := s.stopFor(errReopen, func() error { return nil })
	if errors.Is(err, errReopen) || cli.ExitCode(err) != cli.ExitIO {
		t.Errorf("got %q with exit status %d, want only the failure, with %d", err, cli.ExitCode(err), cli.ExitIO)
	}
}
