package main

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/e2e/support/harness"
)

// notifying is a server, and the socket that stands in for systemd.
type notifying struct {
	*harness.Process
	socket     net.PacketConn
	runtimeDir string
}

func startNotifying(t *testing.T, args ...string) notifying {
	t.Helper()
	dir, err := os.MkdirTemp("", "notify") // t.TempDir can exceed the length of a socket's path
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	socket, err := net.ListenPacket("unixgram", filepath.Join(dir, "socket"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { socket.Close() })
	cmd := exec.Command(harness.Binary(t), args...)
	cmd.Env = append(harness.Environ(), "NOTIFY_SOCKET="+socket.LocalAddr().String(), "RUNTIME_DIRECTORY="+dir)
	return notifying{harness.Spawn(t, cmd), socket, dir}
}

// await returns the next notification that starts with state.
func (n notifying) await(state string) string {
	n.T.Helper()
	n.socket.SetReadDeadline(time.Now().Add(harness.Timeout))
	for buffer := make([]byte, 4096); ; {
		size, _, err := n.socket.ReadFrom(buffer)
		if err != nil {
			n.T.Fatalf("no %s: %v\n%s", state, err, n.Output())
		}
		if text := string(buffer[:size]); strings.HasPrefix(text, state) {
			return text
		}
	}
}

func TestNotifications(t *testing.T) {
	t.Parallel()
	users, listen := filepath.Join(t.TempDir(), "users"), harness.FreeAddress(t)
	harness.WriteAccounts(t, users, "ann", "secret")
	n := startNotifying(t, "-data", t.TempDir(), "-listen", listen, "-admin", harness.AnyPort, "-auth-file", users, "-drain", "10m")
	n.await("READY=1")
	harness.MustDial(t, listen).Close()

	writeText(t, users, "invalid\n")
	n.Cmd.Process.Signal(syscall.SIGHUP)
	n.await("RELOADING=1")
	if got := n.await("READY=1"); !strings.Contains(got, "the last reload failed") {
		t.Errorf("after a failed reload: %q", got)
	}
	n.Cmd.Process.Signal(syscall.SIGTERM)
	if got := n.await("STOPPING=1"); !strings.Contains(got, "EXTEND_TIMEOUT_USEC=660000000") {
		t.Errorf("the stop timeout does not cover -drain: %q", got)
	}
	n.WantExit(0)
}

func TestStopsWhileSystemdIsStalled(t *testing.T) {
	t.Parallel()
	n := startNotifying(t, "-data", t.TempDir(), "-listen", harness.AnyPort, "-admin", harness.AnyPort)
	n.await("READY=1")
	for sent := true; sent; { // until the socket's queue is full, and not just one sender's buffer
		c, err := net.Dial("unixgram", n.socket.LocalAddr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		for sent = false; err == nil; sent = sent || err == nil {
			c.SetWriteDeadline(time.Now().Add(100 * time.Millisecond))
			_, err = c.Write([]byte("STATUS=another service"))
		}
	}
	n.Cmd.Process.Signal(syscall.SIGTERM)
	n.WantExit(0)
}

func TestStartDoesNotWaitForOtherServers(t *testing.T) {
	t.Parallel()
	self, absent := harness.FreeAddress(t), harness.FreeAddress(t)
	secret := writeText(t, filepath.Join(t.TempDir(), "secret"), "0123456789abcdef")
	for name, args := range map[string][]string{
		"node":  {"-cluster", self + "," + absent + "," + harness.FreeAddress(t), "-cluster-listen", self, "-cluster-secret-file", secret},
		"slave": {"-sid", "2", "-mhost", absent},
	} {
		t.Run(name, func(t *testing.T) {
			admin := harness.FreeAddress(t)
			startNotifying(t, append(args, "-data", t.TempDir(), "-listen", harness.AnyPort, "-admin", admin)...).await("READY=1")
			harness.MustRun(t, "health", "-live", "-admin", admin)
			if _, err := harness.Run(t, "health", "-admin", admin); cli.ExitCode(err) != 1 || !strings.Contains(err.Error(), "is not ready: ") {
				t.Errorf("health: got %v, want exit code 1 and a reason", err)
			}
		})
	}
}

func TestLongRecoveryExtendsTheStartTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var sent []string
		last := time.Now()
		m := &serviceManager{send: func(state string) {
			if gap := time.Since(last); gap >= timeoutMargin {
				t.Errorf("silent for %v", gap)
			}
			sent, last = append(sent, state), time.Now()
		}}
		ready := make(chan struct{})
		time.AfterFunc(time.Minute, func() { m.notifyReloading(); m.notifyReloaded(nil) })
		time.AfterFunc(time.Hour, func() { close(ready) })
		m.reportStartup(t.Context(), func() (string, bool) { return "recovery", false }, ready)
		want := []string{"EXTEND_TIMEOUT_USEC=60000000\nSTATUS=recovery", "READY=1\nSTATUS=running"}
		if got := slices.Compact(sent); !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}
