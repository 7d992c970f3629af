package kyoto

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"qserver/internal/fspath"
	"qserver/storage/datadir"
)

const (
	defaultCommandTimeout = 10 * time.Minute
	maxCommandOutput      = 1 << 10 // bytes of a command's output that are logged
)

// synchronize fsyncs the log. With "hard" it also runs a checkpoint, and with "command" it runs that program from
// CmdDir on a snapshot. It continues if the client disconnects, because many clients time out after a second.
func synchronize(ctx context.Context, c *call) error {
	name := c.in["command"]
	if name != "" && !isBareName(name) {
		return &rpcError{code: http.StatusBadRequest, message: "command must be the bare name of a program"}
	}

	ctx, cancel := c.handler.detach(ctx, c.w)
	defer cancel()

	if err := c.store.Sync(); err != nil {
		return systemError(err)
	}
	if _, hard := c.in["hard"]; hard {
		if err := c.store.Checkpoint(ctx); err != nil {
			return systemError(err)
		}
	}

	if name == "" {
		return nil
	}
	return c.handler.runCommand(ctx, c.store, name)
}

// detach returns a context that outlives the request, and is canceled after CommandTimeout or by Close. It extends the
// response's write deadline to match.
func (h *Handler) detach(ctx context.Context, w http.ResponseWriter) (context.Context, context.CancelFunc) {
	timeout := h.CommandTimeout
	if timeout <= 0 {
		timeout = defaultCommandTimeout
	}

	controller := http.NewResponseController(w)
	controller.SetReadDeadline(time.Time{}) // the request has been read
	controller.SetWriteDeadline(time.Now().Add(timeout + h.AnswerTimeout))

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
	go func() {
		select {
		case <-h.done:
			cancel()
		case <-ctx.Done():
		}
	}()

	return ctx, cancel
}

// isBareName reports whether name is a file name without a directory part.
func isBareName(name string) bool {
	if name == "." || name == ".." {
		return false
	}

	hasSeparatorOrNUL := strings.ContainsAny(name, "/\\\x00")
	return !hasSeparatorOrNUL && filepath.IsLocal(name)
}

// runCommand runs CmdDir/name with two arguments: the path of a new snapshot of the tree, and the time as 20 digits of
// Unix ns. It then removes the snapshot, but not other files that the command has created. It fails if another command
// is running.
func (h *Handler) runCommand(ctx context.Context, store Store, name string) error {
	program, err := h.findCommand(name)
	if err != nil {
		return err
	}

	select {
	case h.commandSlot <- struct{}{}:
		defer func() { <-h.commandSlot }()
	default:
		return logicError("another command is running")
	}

	snapshotPath, err := h.writeSnapshot(ctx, store)
	if err != nil {
		return systemError(fmt.Errorf("copy for command %s: %w", name, err))
	}
	defer os.Remove(snapshotPath)

	if err := h.execute(ctx, program, snapshotPath); err != nil {
		return err
	}
	if h.BackedUp != nil {
		h.BackedUp()
	}
	return nil
}

// findCommand returns the absolute path of the named program in CmdDir.
func (h *Handler) findCommand(name string) (string, error) {
	if h.CmdDir == "" {
		return "", logicError("this server runs no commands: start it with -cmd DIR")
	}

	program, err := filepath.Abs(filepath.Join(h.CmdDir, name))
	if err != nil {
		return "", systemError(err)
	}

	if info, err := os.Stat(program); err != nil || !info.Mode().IsRegular() {
		return "", logicError("no such command: " + name)
	}

	return program, nil
}

// writeSnapshot copies the store to a file for a backup command to read, and returns the file's absolute path. Every
// snapshot has the same path and replaces the previous one, so the caller must hold the semaphore h.commandSlot.
func (h *Handler) writeSnapshot(ctx context.Context, store Store) (string, error) {
	dataDir := store.Stats().Path
	dir := h.SnapshotDir
	if dir == "" {
		dir = filepath.Join(dataDir, datadir.BackupName)
	}

	dir, err := filepath.Abs(dir)
	if err != nil {
		return "", err
	}
	if err := fspath.MkdirAll(dir, 0o700); err != nil {
		return "", err
	}

	path := filepath.Join(dir, filepath.Base(dataDir))
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return "", err
	}

	if err := store.SnapshotTo(ctx, path); err != nil {
		os.Remove(path)
		return "", err
	}

	return path, nil
}

// execute runs the program on a snapshot, and waits for it to exit. It passes on only a few environment variables,
// because the others may hold secrets. The caller must hold the token of h.commandSlot, for which Close waits.
func (h *Handler) execute(ctx context.Context, program, snapshotPath string) error {
	var output tailWriter
	cmd := snapshotCommand(ctx, program, snapshotPath)
	cmd.Stdout = &output
	cmd.Stderr = &output

	started := time.Now()
	err := cmd.Run()
	if ctx.Err() != nil {
		err = context.Cause(ctx) // says more than "signal: killed"
	}

	name := filepath.Base(program)
	if errors.Is(err, exec.ErrWaitDelay) { // the command itself has succeeded
		h.Log.Warn("command left a background process that can no longer write to its output: redirect that output",
			"command", name)
		err = nil
	}
	if err != nil {
		h.Log.Error("command failed", "command", name, "error", err, "output", string(output.kept))
		return logicError("command failed: " + err.Error())
	}

	h.Log.Info("command finished", "command", name, "copy", snapshotPath, "seconds", time.Since(started).Seconds())
	return nil
}

// snapshotCommand prepares the program to run on a snapshot, in a process group of its own.
func snapshotCommand(ctx context.Context, program, snapshotPath string) *exec.Cmd {
	timestamp := fmt.Sprintf("%020d", time.Now().UnixNano())
	cmd := exec.CommandContext(ctx, program, snapshotPath, timestamp)
	cmd.Dir = filepath.Dir(snapshotPath)
	cmd.Env = commandEnvironment()
	cmd.WaitDelay = 5 * time.Second

	// Canceling the context also kills the processes that the command has started.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	return cmd
}

// commandEnvironment returns the few environment variables that a command inherits.
func commandEnvironment() []string {
	env := []string{} // nil would pass on all variables
	for _, key := range []string{"PATH", "HOME", "USER", "LANG", "LC_ALL", "TZ", "TMPDIR"} {
		if value, ok := os.LookupEnv(key); ok {
			env = append(env, key+"="+value)
		}
	}
	return env
}

// tailWriter keeps the end of what is written to it.
type tailWriter struct{ kept []byte }

// Write appends p, and then discards all but the last maxCommandOutput bytes. It never fails.
func (t *tailWriter) Write(p []byte) (int, error) {
	tailStart := max(0, len(p)-maxCommandOutput)
	t.kept = append(t.kept, p[tailStart:]...)

	excess := max(0, len(t.kept)-maxCommandOutput)
	t.kept = append(t.kept[:0], t.kept[excess:]...)

	return len(p), nil
}
