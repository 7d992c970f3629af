package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"qserver/cmd/qserver/cli"
)

// systemctl reload fails only if the unit's ExecReload command does, and the sender of a signal learns no result. Under
// systemd, the server therefore listens on a Unix socket in the unit's runtime directory. For each connection it
// reloads, and then replies with reloadSucceeded or the error.

const (
	reloadArgument  = "systemd-reload" // the unit runs qserver systemd-reload PID
	reloadSucceeded = "OK"
)

// reloadSocket returns the socket's path for a server process, or "" if there is no runtime directory.
func reloadSocket(pid int) string {
	// systemd separates several directories with colons. Use the first.
	dir, _, _ := strings.Cut(os.Getenv("RUNTIME_DIRECTORY"), ":")
	if dir == "" {
		return ""
	}
	return filepath.Join(dir, fmt.Sprintf("reload.%d", pid))
}

// listenForReloads opens this process's socket. It returns nil and no error if there is no runtime directory.
func listenForReloads() (net.Listener, error) {
	path := reloadSocket(os.Getpid())
	if path == "" {
		return nil, nil
	}

	os.Remove(path) // a server that was killed may have had the same process ID
	listener, err := net.Listen("unix", path)
	if err != nil {
		return nil, err
	}

	if err := os.Chmod(path, 0o600); err != nil {
		return nil, errors.Join(err, listener.Close())
	}
	return listener, nil
}

// serveReloads serves the socket to which systemctl reload connects. For each connection, it calls reload and replies
// with reloadSucceeded or the error's text. When ctx ends, it closes listener and returns.
func serveReloads(ctx context.Context, listener net.Listener, reload func() error) {
	defer listener.Close()
	context.AfterFunc(ctx, func() { listener.Close() })

	for {
		conn, err := listener.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil { // the process may be out of file descriptors
			time.Sleep(100 * time.Millisecond)
			continue
		}

		reply := reloadSucceeded
		if err := reload(); err != nil {
			reply = err.Error()
		}

		conn.SetWriteDeadline(time.Now().Add(time.Minute))
		io.WriteString(conn, reply)
		conn.Close()
	}
}

// requestReload makes the server whose process ID is in args reload, and returns the result. It reads no configuration,
// so a mistake there cannot prevent a revocation. systemd limits how long it waits.
func requestReload(args []string) error {
	// Joining the arguments makes any surplus one a parse error.
	pid, err := strconv.ParseInt(strings.Join(args, " "), 10, 32)
	if err != nil || pid <= 0 {
		return cli.UsageError("%s: expected the server's process ID; use systemctl reload qserver", reloadArgument)
	}

	err = reloadProcess(int(pid))
	return cli.WithCode(cli.ExitNotDone, err)
}

// reloadProcess asks a server to reload by connecting to its socket, and waits for the result. If it cannot connect, it
// sends SIGHUP instead, and returns an error because the result is unknown.
func reloadProcess(pid int) error {
	conn, err := net.Dial("unix", reloadSocket(pid))
	if err != nil { // as when an older release still runs after an upgrade
		if err := syscall.Kill(pid, syscall.SIGHUP); err != nil {
			return fmt.Errorf("cannot send SIGHUP to process %d: %w", pid, err)
		}
		return fmt.Errorf("sent SIGHUP, but cannot confirm the reload: %w; "+
			"look for the result in the server's log", err)
	}
	defer conn.Close()

	reply, err := io.ReadAll(conn)
	if err != nil || len(reply) == 0 {
		return errors.New("the server stopped before it confirmed the reload; see its log")
	}
	if string(reply) != reloadSucceeded {
		return fmt.Errorf("the reload failed: %s; "+
			"the previous version stays in use until you correct that and reload again", reply)
	}
	return nil
}
