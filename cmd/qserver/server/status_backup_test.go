package server_test

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/client"
	"qserver/cmd/qserver/servertest"
	"qserver/e2e/support/harness"
)

const lastBackup = "qserver_last_backup_timestamp_seconds"

// backUp runs qserver backup against s, and returns the gauge's new value.
func backUp(t *testing.T, s *servertest.Server) (at float64) {
	t.Helper()
	began := float64(time.Now().UnixMilli()) / 1000
	wantOutput(t, s, "backup "+filepath.Join(t.TempDir(), "backup"), "")
	harness.Eventually(t, lastBackup+" shows the backup", func() bool {
		at = metric(t, s, lastBackup)
		return at >= began
	})
	return at
}

func awaitLastBackup(t *testing.T, s *servertest.Server, who string, want float64) {
	t.Helper()
	harness.Await(t, who+" knows of the backup", func() error {
		if got := metric(t, s, lastBackup); got != want {
			return fmt.Errorf("%s is %f, want %f", lastBackup, got, want)
		}
		return nil
	})
}

func TestLastBackupSurvivesRestart(t *testing.T) {
	t.Parallel()
	master := servertest.Start(t, "-sid", "1")
	for name, flags := range map[string][]string{"a single server": nil, "a slave": slaveOf(master)} {
		s := servertest.Start(t, flags...)
		backUp(t, s)
		want := backUp(t, s)
		s.Stop()
		awaitLastBackup(t, servertest.Start(t, append(flags, "-data", s.Dir)...), name, want)
	}
}

func TestLastBackupSurvivesItsLeader(t *testing.T) {
	t.Parallel()
	nodes, _ := startCluster(t)
	leader, followers := byRole(t, nodes)
	want := backUp(t, followers[0])

	leader.Stop()
	leader, followers = byRole(t, followers)
	awaitLastBackup(t, leader, "the new leader", want)
	awaitLastBackup(t, followers[0], "its follower", want)
}

func TestWhichRequestsCountAsBackups(t *testing.T) {
	t.Parallel()
	commands := t.TempDir()
	for _, name := range []string{"true", "false"} {
		program, err := exec.LookPath(name)
		must(t, err)
		must(t, os.Symlink(program, filepath.Join(commands, name)))
	}

	for target, want := range map[string]bool{
		"/api/v1/backup":                 true,
		"/api/v1/backup?confirm=true":    false,
		"/api/v1/backup?confirm=maybe":   false,
		"/api/v1/backup/confirm":         true,
		"/rpc/synchronize":               false,
		"/rpc/synchronize?command=true":  true,
		"/rpc/synchronize?command=false": false,
	} {
		s := servertest.Start(t, "-cmd", commands)
		postAndRead(t, s, target)
		if at := metric(t, s, lastBackup); (at != 0) != want {
			t.Errorf("after POST %s, %s is %f; want it set: %v", target, lastBackup, at, want)
		}
		s.Stop()
	}
}

func postAndRead(t *testing.T, s *servertest.Server, target string) {
	t.Helper()
	response, err := http.Post("http://"+s.AdminAddr()+target, "", nil)
	must(t, err)
	defer response.Body.Close()
	_, err = io.Copy(io.Discard, response.Body)
	must(t, err)
}

func TestSalvagedBackupDoesNotCount(t *testing.T) {
	t.Parallel()
	const body = "this job gets corrupted"
	s := servertest.Start(t)
	must(t, connect(t, s).Set(job(body)))
	s.Stop()

	path := filepath.Join(s.Dir, "tree")
	tree, err := os.ReadFile(path)
	must(t, err)
	must(t, os.WriteFile(path, bytes.ReplaceAll(tree, []byte(body), bytes.ToUpper([]byte(body))), 0o600))

	s = servertest.Start(t, "-data", s.Dir)
	postAndRead(t, s, "/api/v1/backup")
	if got := metric(t, s, lastBackup); got != 0 {
		t.Errorf("%s is %f after a backup that omits a corrupt message, want 0", lastBackup, got)
	}
}

// fullDestination calls its function, and then refuses the write.
type fullDestination func()

func (wait fullDestination) Write([]byte) (int, error) {
	wait()
	return 0, syscall.ENOSPC
}

func TestUnsavedBackupDoesNotCount(t *testing.T) {
	t.Parallel()
	s := servertest.Start(t)
	all := client.Commands()
	backup := all[slices.IndexFunc(all, func(c cli.Command) bool { return c.Name == "backup" })]

	// A small backup fits into the socket's buffer, so the server sends all of it without an error.
	destination := fullDestination(func() { awaitText(t, s, "/api/v1/audit", `"backup"`) })
	if backup.Run(t.Context(), []string{"-", "-admin", s.AdminAddr()}, nil, destination, io.Discard) == nil {
		t.Fatal("a backup to a full disk succeeded")
	}
	if got := metric(t, s, lastBackup); got != 0 {
		t.Errorf("%s is %f after a backup to a full disk, want 0", lastBackup, got)
	}
}
