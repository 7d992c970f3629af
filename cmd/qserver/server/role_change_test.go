package server_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/server"
	"qserver/cmd/qserver/servertest"
	"qserver/e2e/support/harness"
	"qserver/internal/apitypes"
	"qserver/internal/httpjson"
	"qserver/replication"
	"qserver/replication/peerdial"
	"qserver/storage/datadir"
	"qserver/storage/ulog"
)

// startFailable starts a server that may exit with an error. wait waits for that, and returns the error.
func startFailable(t *testing.T, fs ulog.FS, flags ...string) (s *servertest.Server, wait func() error) {
	t.Helper()
	var ready atomic.Bool
	dir := t.TempDir()
	options := server.Options{FS: fs, OnReady: func(*server.Server) { ready.Store(true) }}
	running := newServer(t, options, append(flags, "-data", dir, "-drain", "0s")...)

	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- running.Run(ctx) }()
	wait = sync.OnceValue(func() error { return <-ended })
	stop := func() {
		cancel()
		wait()
	}
	t.Cleanup(stop)

	harness.Eventually(t, "the server is ready", ready.Load)
	return &servertest.Server{Server: running, Dir: dir, Stop: stop}, wait
}

func switchOver(t *testing.T, master, slave *servertest.Server) error {
	return askServer(t, master, http.MethodPost, replication.FollowPath+"?master="+slave.AdminAddr(), new(any))
}

func wantFailure(t *testing.T, err error, code int, text string) {
	t.Helper()
	if cli.ExitCode(err) != code || !strings.Contains(fmt.Sprint(err), text) {
		t.Fatalf("got status %d and %v, want status %d and %q", cli.ExitCode(err), err, code, text)
	}
}

// wantOriginalRoles checks that a pair works as before a role change, and would after a restart.
func wantOriginalRoles(t *testing.T, master, slave *servertest.Server) {
	t.Helper()
	must(t, connect(t, master).Set(job("for the master")))
	if connect(t, slave).Set(job("for the slave")) == nil {
		t.Error("the slave accepts jobs")
	}
	awaitFollowing(t, slave)

	for _, s := range []*servertest.Server{master, slave} {
		if role, err := os.ReadFile(datadir.RolePath(s.Dir)); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("got the role file %q (error: %v), want none", role, err)
		}
	}
}

// fullCheckpointFS fails checkpoints as a full disk does, while full is set. It does so when they read the log, because
// the tree has no file system to replace.
type fullCheckpointFS struct {
	ulog.OS
	full atomic.Bool
}

type fullCheckpointFile struct {
	ulog.File
	fs *fullCheckpointFS
}

func (f *fullCheckpointFS) OpenFile(name string, flag int) (ulog.File, error) {
	file, err := f.OS.OpenFile(name, flag)
	if err != nil {
		return nil, err
	}
	return fullCheckpointFile{file, f}, nil
}

func (f fullCheckpointFile) ReadAt(p []byte, offset int64) (int, error) {
	if f.fs.full.Load() {
		return 0, syscall.ENOSPC
	}
	return f.File.ReadAt(p, offset)
}

func TestSwitchoverToSlaveWithFullDisk(t *testing.T) {
	t.Parallel()
	master := servertest.Start(t, "-sid", "1")
	worker := connect(t, master)
	must(t, worker.Set(job("in the snapshot")))

	disk := new(fullCheckpointFS)
	slave, _ := startFailable(t, disk, slaveOf(master)...)
	awaitFollowing(t, slave)

	// The slave has the job only on disk, so its promotion needs a checkpoint of this retry.
	disk.full.Store(true)
	_, err := worker.Get("jobs")
	must(t, err)
	must(t, worker.Delete("jobs/release=3600"))
	err = switchOver(t, master, slave)
	disk.full.Store(false)

	wantFailure(t, err, cli.ExitNotDone, "this server remains the master")
	wantOriginalRoles(t, master, slave)
	must(t, switchOver(t, master, slave))
}

// TestSwitchoverToSlaveWithFailedLog covers a promotion that cannot be undone, because its epoch may be in the log.
func TestSwitchoverToSlaveWithFailedLog(t *testing.T) {
	t.Parallel()
	master := servertest.Start(t, "-sid", "1")
	disk := new(promotionFailingFS)
	slave, wait := startFailable(t, disk, slaveOf(master)...)
	awaitFollowing(t, slave)
	disk.roleFile.Store(new(datadir.RolePath(slave.Dir)))

	wantFailure(t, switchOver(t, master, slave), cli.ExitUnavailable, "restarts as the master")
	wantFailure(t, wait(), cli.ExitIO, syscall.EIO.Error())
	if connect(t, master).Set(job("old")) == nil {
		t.Error("the old master accepts jobs, although the other restarts as the master")
	}

	restarted := servertest.Start(t, append(slaveOf(master), "-data", slave.Dir)...)
	must(t, connect(t, restarted).Set(job("new")))
}

// promotionFailingFS fails every write once the role file exists.
type promotionFailingFS struct {
	ulog.OS
	roleFile atomic.Pointer[string]
}

type promotionFailingFile struct {
	ulog.File
	fs *promotionFailingFS
}

func (f *promotionFailingFS) OpenFile(name string, flag int) (ulog.File, error) {
	file, err := f.OS.OpenFile(name, flag)
	if err != nil {
		return nil, err
	}
	return promotionFailingFile{file, f}, nil
}

func (f promotionFailingFile) WriteAt(p []byte, offset int64) (int, error) {
	if path := f.fs.roleFile.Load(); path != nil {
		if _, err := os.Stat(*path); err == nil {
			return 0, syscall.EIO
		}
	}
	return f.File.WriteAt(p, offset)
}

// TestSwitchoverToHalfPromotedSlave imitates a slave of release 1.6, which calls itself a master after its promotion
// has failed. It is read-only, but restarts as the master.
func TestSwitchoverToHalfPromotedSlave(t *testing.T) {
	t.Parallel()
	oldRelease := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == replication.StatusPath {
			httpjson.Write(w, http.StatusOK, map[string]any{"role": "master", "epoch": 1})
		} else {
			httpjson.WriteError(w, http.StatusInternalServerError, "begin an epoch: no space left on device")
		}
	}))
	defer oldRelease.Close()

	// Only the first request, which precedes the promotion, reaches the real slave.
	var dials atomic.Int32
	var healed atomic.Bool
	master := startWithDialer(t, func(d *peerdial.Dialer) {
		d.Connect = func(_ context.Context, address string) (net.Conn, error) {
			if dials.Add(1) > 1 && !healed.Load() {
				address = oldRelease.Listener.Addr().String()
			}
			return net.Dial("tcp", address)
		}
	}, "-sid", "1")
	slave := servertest.Start(t, slaveOf(master)...)
	awaitFollowing(t, slave)

	wantFailure(t, switchOver(t, master, slave), cli.ExitUnavailable, "may or may not have been promoted")
	if connect(t, master).Set(job("old")) == nil {
		t.Error("the old master accepts jobs")
	}

	// Repeating the command reports no success until the advice has been followed.
	wantFailure(t, switchOver(t, master, slave), cli.ExitUnavailable, "is not known to have been promoted")
	healed.Store(true)
	wantFailure(t, switchOver(t, master, slave), cli.ExitNotDone, "there is no master")
	must(t, askServer(t, slave, http.MethodPost, replication.PromotePath+"?force=true", new(any)))
	must(t, switchOver(t, master, slave))
	awaitFollowing(t, master)
}

// TestSwitchoverToReopeningSlave imitates a slave that refuses its promotion, and then cannot report its role.
func TestSwitchoverToReopeningSlave(t *testing.T) {
	t.Parallel()
	reopening := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == replication.StatusPath {
			panic(http.ErrAbortHandler)
		}
		httpjson.Refuse(w, http.StatusServiceUnavailable, apitypes.CodeNotPromoted, "this server is reopening its data")
	}))
	defer reopening.Close()

	// Only the first request, which precedes the promotion, reaches the real slave.
	var dials atomic.Int32
	master := startWithDialer(t, func(d *peerdial.Dialer) {
		d.Connect = func(_ context.Context, address string) (net.Conn, error) {
			if dials.Add(1) > 1 {
				address = reopening.Listener.Addr().String()
			}
			return net.Dial("tcp", address)
		}
	}, "-sid", "1")
	slave := servertest.Start(t, slaveOf(master)...)
	awaitFollowing(t, slave)

	wantFailure(t, switchOver(t, master, slave), cli.ExitNotDone, "this server remains the master")
	wantOriginalRoles(t, master, slave)
}

func TestServerExitsIfItsRoleCannotBeRestored(t *testing.T) {
	t.Parallel()

	// The master cannot connect for the promotion, and then finds a directory in the role file's place.
	var dials atomic.Int32
	master, wait := startFailable(t, nil, "-sid", "1")
	roleFile := datadir.RolePath(master.Dir)
	master.Dialer().Connect = func(_ context.Context, address string) (net.Conn, error) {
		if dials.Add(1) == 1 {
			return net.Dial("tcp", address)
		}

		removeErr := os.Remove(roleFile)
		createErr := os.MkdirAll(filepath.Join(roleFile, "entry"), 0o700)
		return nil, errors.Join(errors.New("no route to host"), removeErr, createErr)
	}
	slave := servertest.Start(t, slaveOf(master)...)
	awaitFollowing(t, slave)

	wantFailure(t, switchOver(t, master, slave), cli.ExitUnavailable, "this server exits")
	wantFailure(t, wait(), cli.ExitIO, "restore the previous role")
}

func TestSwitchoverWithUnwritableRoleFile(t *testing.T) {
	t.Parallel()
	master := servertest.Start(t, "-sid", "1")
	slave := servertest.Start(t, slaveOf(master)...)
	awaitFollowing(t, slave)

	for _, s := range []*servertest.Server{master, slave} {
		must(t, os.Mkdir(datadir.RolePath(s.Dir), 0o700))
		wantFailure(t, switchOver(t, master, slave), cli.ExitNotDone, "this server remains the master")

		must(t, os.Remove(datadir.RolePath(s.Dir)))
		wantOriginalRoles(t, master, slave)
	}
}

// TestFailedLookupIsNoClusterMember checks that the error does not get the status of a wrong configuration, after
// which systemd does not restart the server.
func TestFailedLookupIsNoClusterMember(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	must(t, os.Symlink(datadir.ClusterName, filepath.Join(dir, datadir.ClusterName)))

	err := newServer(t, server.Options{}, "-data", dir).Run(t.Context())
	wantFailure(t, err, cli.ExitIO, syscall.ELOOP.Error())
}

func TestStartingSlaveReportsItsRole(t *testing.T) {
	t.Parallel()
	master := servertest.Start(t, "-sid", "1")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	// OnOpen runs after the HTTP port has opened, and before replication starts.
	var slave *server.Server
	var status struct{ Role string }
	options := server.Options{OnOpen: func(int64) (func() error, error) {
		defer cancel()
		return nil, askServer(t, &servertest.Server{Server: slave}, http.MethodGet, replication.StatusPath, &status)
	}}
	slave = newServer(t, options, slaveOf(master)...)

	must(t, slave.Run(ctx))
	if status.Role != "slave" {
		t.Errorf("got the role %q, want slave", status.Role)
	}
}
