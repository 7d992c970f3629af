//go:build e2e

package system

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"qserver/bench/loopfs"
	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// loopDisk returns a new disk, and ends the test if this machine cannot mount one.
func loopDisk(t *testing.T) *loopfs.Disk {
	t.Helper()
	if err := loopfs.Available(); err != nil {
		testmode.Missing(t, "%v", err)
	}
	disk, err := loopfs.New(t.TempDir(), 64<<20)
	if errors.Is(err, os.ErrPermission) {
		testmode.Missing(t, "cannot mount a loop device (in a container: --privileged): %v", err)
	} else if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := disk.Close(); err != nil {
			t.Error(err)
		}
	})
	return disk
}

func TestPowerCutLosesMessagesOnlyWithoutFsync(t *testing.T) {
	t.Parallel()
	loopDisk(t)
	dir := t.TempDir()
	var stderr strings.Builder
	cmd := exec.Command("go", "run", "-buildvcs=false", "qserver/bench", "powercut", "-server", harness.Binary(t), "-dir", dir, "-json",
		"-servers", "qserver/enqueue,qserver/never", "-parts", "load", "-turns", "2", "-seconds", "0.3", "-idle-check", "0",
		"-seed", fmt.Sprint(testmode.Seed(t)))
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	var report struct {
		Tables []struct {
			Rows []struct {
				Server             string
				Acknowledged, Lost int
			}
		}
	}
	if err := errors.Join(err, json.Unmarshal(out, &report)); err != nil {
		t.Fatalf("%v\n%s%s", err, &stderr, out)
	}
	if rows := report.Tables[0].Rows; len(rows) != 2 || rows[0].Acknowledged == 0 || rows[0].Lost != 0 || rows[1].Lost == 0 {
		t.Errorf("got %+v, want losses only with -sync never\n%s", rows, &stderr)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("the run left %v, %v", left, err)
	}
}

func TestPowerCutDiscardsUnsyncedFilesDespiteAnotherMountNamespace(t *testing.T) {
	t.Parallel()
	disk := loopDisk(t)
	holder := exec.Command("sleep", "600")
	holder.SysProcAttr = &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNS}
	harness.Spawn(t, holder)
	synced, unsynced := filepath.Join(disk.Path(), "synced"), filepath.Join(disk.Path(), "unsynced")
	err := errors.Join(os.WriteFile(synced, []byte("text"), 0o600), disk.Sync(), os.WriteFile(unsynced, []byte("text"), 0o600),
		disk.Cut(), disk.Remount())
	if err != nil {
		t.Fatal(err)
	}
	for file, want := range map[string]bool{synced: true, unsynced: false} {
		if got, _ := os.ReadFile(file); (string(got) == "text") != want {
			t.Errorf("%s has %q after the cut", file, got)
		}
	}
}

// Both disks belong to this test, so a broken guard harms nothing else.
func TestPowerCutRefusesAnotherMountOnItsPath(t *testing.T) {
	t.Parallel()
	disk, other := loopDisk(t), loopDisk(t)
	if err := unix.Mount(other.Path(), disk.Path(), "", unix.MS_BIND, ""); err != nil {
		t.Fatal(err)
	}
	defer unix.Unmount(disk.Path(), unix.MNT_DETACH)
	if err := disk.Cut(); err == nil || !strings.Contains(err.Error(), "refusing") {
		t.Errorf("got %v, want a refusal", err)
	}
	if err := os.WriteFile(filepath.Join(other.Path(), "file"), []byte("text"), 0o600); err != nil {
		t.Errorf("the other disk was shut down: %v", err)
	}
}
