//go:build unix

package qservertest

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

const (
	waitLimit = 30 * time.Second
	maxParent = 64 // bytes. With the rest of its path, the socket must fit in the 103 that macOS allows

	advice = "run `go install ./cmd/qserver` in a clone of qserver's repository (see its docs/install.md), " +
		"and then put the binary on PATH, or set QSERVER_BIN to its path"

	// watchdogScript reads the server's ID, and an empty line once that has exited. Its input ends when the test process
	// does, even after a timeout or kill -9, which run no cleanups.
	watchdogScript = `while read -r line; do pid=$line; done; [ -z "$pid" ] || kill -9 "$pid"; rm -rf "$1"`
)

var readyLog = regexp.MustCompile(`(?s)admin port open" address=(\S+).*msg=ready`)

// startProcess starts a server that ends with t, and returns the path of its socket and the address of its HTTP port.
func startProcess(t testing.TB) (socket, admin string, err error) {
	binary, err := findBinary()
	if err != nil {
		return "", "", err
	}

	parent, err := filepath.Abs(os.TempDir())
	if err != nil || len(parent) > maxParent {
		parent = "/tmp"
	}
	dir, err := os.MkdirTemp(parent, "qserver-testing-")
	if err != nil {
		return "", "", err
	}
	t.Cleanup(func() { os.RemoveAll(dir) })

	watchdog := command(context.Background(), "/bin/sh", "-c", watchdogScript, "sh", dir)
	watchdog.Env = []string{"PATH=/bin:/usr/bin"}
	watched, err := watchdog.StdinPipe()
	if err != nil {
		return "", "", err
	}
	if err := watchdog.Start(); err != nil {
		return "", "", err
	}
	t.Cleanup(func() {
		watchdog.Process.Kill()
		watchdog.Wait()
	})

	log, err := os.Create(filepath.Join(dir, "log"))
	if err != nil {
		return "", "", err
	}
	defer log.Close()

	socket = filepath.Join(dir, "socket")
	server := command(context.Background(), binary, "test-server", "-socket", socket, "-admin", "127.0.0.1:0")
	server.Stdout, server.Stderr = log, log
	if _, err := server.StdinPipe(); err != nil { // the server ends with its input, which Wait closes
		return "", "", err
	}
	if err := server.Start(); err != nil {
		return "", "", err
	}
	fmt.Fprintln(watched, server.Process.Pid)

	exited := make(chan struct{})
	go func() {
		defer close(exited)
		server.Wait()
		fmt.Fprintln(watched)
	}()
	t.Cleanup(func() {
		server.Process.Kill()
		<-exited
	})

	err = poll("start", func() (bool, error) {
		select {
		case <-exited:
			return false, fmt.Errorf("the test server ended with %v", server.ProcessState)
		default:
		}

		text, err := os.ReadFile(log.Name())
		if match := readyLog.FindSubmatch(text); match != nil {
			admin = string(match[1])
		}
		return admin != "", err
	})
	if err != nil {
		text, _ := os.ReadFile(log.Name())
		return "", "", fmt.Errorf("%w\n%s", err, text)
	}
	return socket, admin, nil
}

// findBinary returns the server's binary.
func findBinary() (binary string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), waitLimit)
	defer cancel()

	binary = cmp.Or(os.Getenv("QSERVER_BIN"), "qserver")
	output, err := command(ctx, binary, "-version").Output()
	if err != nil {
		return "", fmt.Errorf("cannot run the server's binary %s (%w): %s", binary, err, advice)
	}

	var major int
	version := strings.TrimSpace(string(output))
	fmt.Sscanf(strings.Replace(version, "qserver v", "qserver ", 1), "qserver %d.", &major)
	if major < 2 {
		return "", fmt.Errorf("%s is not qserver 2.0 or later (its version is %.80q): %s", binary, version, advice)
	}
	return binary, nil
}

// command omits the variables that the server would read as flags. The child has its own session, so that neither
// Ctrl-C in a debugger nor a signal to the test's process group ends it.
func command(ctx context.Context, name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Env = slices.DeleteFunc(os.Environ(), func(entry string) bool { return strings.HasPrefix(entry, "QSERVER_") })
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return cmd
}

// poll calls done at short intervals, until it returns true or an error.
func poll(goal string, done func() (bool, error)) error {
	for deadline := time.Now().Add(waitLimit); time.Now().Before(deadline); time.Sleep(2 * time.Millisecond) {
		if ok, err := done(); ok || err != nil {
			return err
		}
	}
	return fmt.Errorf("the test server did not %s within %v", goal, waitLimit)
}
