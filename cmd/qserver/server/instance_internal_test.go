package server

import (
	"errors"
	"log/slog"
	"syscall"
	"testing"

	"qserver/admin"
	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/config"
	"qserver/internal/testsupport/faultfs"
	"qserver/protocol/memcache"
	"qserver/replication"
	"qserver/storage"
)

// A leader whose Raft log fails is deposed, and its store fails. The first of these may be what stops the instance.
func TestFailedInstanceIsNotReopened(t *testing.T) {
	fs := faultfs.New()
	store, err := storage.Open(t.TempDir(), storage.Options{FS: fs})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()

	fs.Inject(func(faultfs.Op) error { return syscall.EIO })
	session := store.NewSession()
	if _, err := session.Enqueue([]byte("mail"), storage.PutRequest{}); err == nil {
		_ = session.Commit()
	}
	session.Close()
	<-store.Failed()

	s := &instance{
		Server:    &Server{ports: new(ports), config: &config.Config{}, log: slog.New(slog.DiscardHandler)},
		web:       &admin.Server{},
		memcached: &memcache.Server{Store: store},
		store:     store,
		replica:   &replica{store: store, master: &replication.Master{}},
	}
	err = s.stopFor(errReopen, func() error { return nil })
	if errors.Is(err, errReopen) || cli.ExitCode(err) != cli.ExitIO {
		t.Errorf("got %q with exit status %d, want only the failure, with %d", err, cli.ExitCode(err), cli.ExitIO)
	}
}
