package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"time"
)

// fsyncDelayWrapper returns the command that runs a program with a delay added to each of its fsyncs; nil for no delay.
// A write-back (sync_file_range) waits for the disk too, so it gets the same delay.
//
// With -D, strace traces from a grandchild and replaces itself with the program. The process that was started is therefore the server
// itself, and signals, exit codes and /proc refer to it.
//
// Despite --seccomp-bpf, strace stops a new thread at every system call until that thread makes a traced one, which would slow only the
// servers that use threads. So it also traces a call with which every thread starts: sigaltstack in Go, set_robust_list in glibc.
func fsyncDelayWrapper(delay time.Duration) []string {
	if delay == 0 {
		return nil
	}

	return []string{
		"strace", "-D", "-f", "-qq", "--seccomp-bpf",
		"-o", "/dev/null",
		"-e", "trace=fdatasync,fsync,sync_file_range,sigaltstack,set_robust_list",
		"-e", fmt.Sprintf("inject=fdatasync,fsync,sync_file_range:delay_exit=%d", delay.Microseconds()),
	}
}

// startServer starts a server's process. If -fsync-delay is set, it runs under strace, which slows down its fsyncs.
func (e *env) startServer(ctx context.Context, logFile, path string, args ...string) (*process, error) {
	wrapper := fsyncDelayWrapper(e.fsyncDelay)
	commandLine := slices.Concat(wrapper, []string{path}, args)
	proc, err := startProcess(ctx, logFile, commandLine[0], commandLine[1:]...)
	if err != nil {
		return proc, err
	}

	// Messages and restarts need the server's own command line, without the wrapper.
	proc.cmd.Path = path
	proc.cmd.Args = commandLine[len(wrapper):]
	return proc, nil
}

// parseFsyncDelay reads the value of -fsync-delay.
func parseFsyncDelay(value string) (time.Duration, error) {
	delay, err := time.ParseDuration(value)
	tooShort := delay != 0 && delay < time.Microsecond // strace is given whole microseconds
	if err != nil || tooShort {
		return 0, errors.New("expected 0, or a duration of at least 1us such as 2ms")
	}
	return delay, nil
}

// checkFsyncDelay returns an error unless the delay can be added to the fsyncs of every server.
func (e *env) checkFsyncDelay() error {
	wrapper := fsyncDelayWrapper(e.fsyncDelay)
	if wrapper == nil {
		return nil
	}

	if len(e.externalTargets) > 0 {
		return fmt.Errorf("-fsync-delay cannot slow down %s, which is already running: "+
			"name it in -servers, or pass -fsync-delay 0", e.externalTargets[0].name)
	}
	if _, err := exec.LookPath(wrapper[0]); err != nil {
		return fmt.Errorf("-fsync-delay needs strace, on Linux: install it, or pass -fsync-delay 0 (%w)", err)
	}

	// strace only warns if it cannot filter, and then slows down every system call.
	trialArgs := slices.Concat(wrapper[1:], []string{"true"})
	out, err := exec.Command(wrapper[0], trialArgs...).CombinedOutput()
	if err != nil || len(out) > 0 {
		warning := errors.New(string(bytes.TrimSpace(out)))
		return fmt.Errorf("-fsync-delay needs strace 5.3 or later and permission to trace "+
			"(in a container: --cap-add SYS_PTRACE): %w", errors.Join(err, warning))
	}
	return nil
}
