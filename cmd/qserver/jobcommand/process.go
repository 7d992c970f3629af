package jobcommand

import (
	"context"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	killDelay  = 5 * time.Second // between SIGTERM and SIGKILL
	outputWait = time.Second     // for the end of standard error, once the command has exited; also for a blocked Output
)

// process is one run of the command.
type process struct {
	cmd         *exec.Cmd
	stdin       *input
	stderrPipe  *os.File // the read end
	stderrTail  tail
	recorder    *recorder     // nil if standard error is copied unchanged
	stderrEnded chan struct{} // closed when all of standard error has been copied
	stderrLost  atomic.Bool   // some of it may not have reached the Output
	termination sync.Once
}

// startProcess starts cmd with body as its standard input. The caller must then run copyStderr and wait.
func startProcess(cmd *exec.Cmd, body []byte) (*process, error) {
	// With a pipe made by os/exec, Wait would either wait for the command's background processes or break their pipe.
	stderrReader, stderrWriter, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer stderrWriter.Close()

	stdin, err := openInput(body)
	if err != nil {
		stderrReader.Close()
		return nil, err
	}

	cmd.Stdin = stdin.readEnd
	cmd.Stderr = stderrWriter

	// A new session is also a new process group. It has no terminal, so Ctrl-C does not reach the command, and a
	// password prompt fails instead of waiting forever.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	killWithParent(cmd.SysProcAttr)

	if err := cmd.Start(); err != nil {
		stderrReader.Close()
		stdin.discard()
		return nil, err
	}

	stdin.readEnd.Close() // the command has its own copy
	return &process{cmd: cmd, stdin: stdin, stderrPipe: stderrReader, stderrEnded: make(chan struct{})}, nil
}

// group returns the ID of the command's process group.
func (p *process) group() int { return p.cmd.Process.Pid }

// copyBuffers hold as much as a pipe does. A read then takes whole writes, so the lines of concurrent commands stay intact.
var copyBuffers = sync.Pool{New: func() any { return new([64 << 10]byte) }}

// copyStderr copies the command's standard error to the worker's output until the pipe is closed, and keeps its end in
// p.stderrTail for the job's error message. Once the job's context has ended or the worker is stopping, it gives up on
// an output that blocks, and sets p.stderrLost.
func (p *process) copyStderr(jobCtx context.Context, output *Output) {
	defer close(p.stderrEnded)
	defer p.stderrPipe.Close()

	buffer := copyBuffers.Get().(*[64 << 10]byte)
	defer copyBuffers.Put(buffer)

	blocked := false
	for ended := false; !ended; {
		size, err := p.stderrPipe.Read(buffer[:])
		ended = err != nil
		text := buffer[:size]
		p.stderrTail.add(text)

		if p.recorder != nil && ended {
			text = p.recorder.finish()
		} else if p.recorder != nil {
			text = p.recorder.add(text)
		}

		// After a write has been given up, drop the text until the output is free again.
		if len(text) == 0 || blocked && output.busy() {
			continue
		}

		written := output.write(jobCtx, text)
		blocked = !written
		if blocked {
			p.stderrLost.Store(true)
		}
	}
}

// wait waits for the command to exit, and returns nil if its status is 0. If ctx ends first, wait terminates the
// command and returns the context's cause whatever the exit status, because the command may have stopped halfway. It
// does the same if the input fails.
func (p *process) wait(ctx context.Context) error {
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)

	exited := make(chan struct{})
	defer close(exited)

	go p.feedInput(abort, exited)

	cancelTermination := context.AfterFunc(ctx, p.terminate)
	err := p.cmd.Wait()
	exitedByItself := cancelTermination()
	if !exitedByItself {
		return context.Cause(ctx)
	}
	return err
}

// feedInput writes the rest of the body and closes the command's input. If the write fails, it calls abort.
func (p *process) feedInput(abort context.CancelCauseFunc, exited <-chan struct{}) {
	defer p.stdin.writeEnd.Close()
	if err := p.stdin.finishWriting(); err != nil {
		abort(err)
		<-exited // keep the pipe open, or the command would take a part of the body for all of it
	}
}

// awaitOutput waits until all of standard error has been copied. It gives up and returns false if a background process
// keeps it open.
func (p *process) awaitOutput() bool {
	select {
	case <-p.stderrEnded:
		return true
	case <-time.After(outputWait):
	}

	if !isDisconnected(p.stderrPipe) {
		return false
	}

	<-p.stderrEnded // the worker's own output is slow; Output.write limits this wait
	return true
}

// isDisconnected reports whether either end of a pipe, socket or terminal has been closed.
func isDisconnected(file *os.File) bool {
	raw, err := file.SyscallConn()
	if err != nil {
		return true
	}

	status := []unix.PollFd{{Events: unix.POLLIN | unix.POLLOUT}}
	err = raw.Control(func(fd uintptr) {
		const noWait = 0
		status[0].Fd = int32(fd)
		unix.Poll(status, noWait)
	})
	if err != nil {
		return true // this end is closed
	}

	const otherEndClosed = unix.POLLHUP | unix.POLLERR
	return status[0].Revents&otherEndClosed != 0
}

// terminate sends SIGTERM to the process group, and SIGKILL if any of it is left after killDelay. A second call waits
// for the first.
func (p *process) terminate() {
	const (
		probeSignal  = 0 // only tests whether the group still exists
		pollInterval = 10 * time.Millisecond
	)

	p.termination.Do(func() {
		signalGroup(p.group(), syscall.SIGTERM)

		deadline := time.Now().Add(killDelay)
		for signalGroup(p.group(), probeSignal) {
			if time.Now().After(deadline) {
				signalGroup(p.group(), syscall.SIGKILL)
				return
			}
			time.Sleep(pollInterval)
		}
	})
}

// signalGroup sends a signal to a process group, and reports whether any process received it. Signal 0 has no effect,
// and so tests whether the group exists.
func signalGroup(group int, signal syscall.Signal) bool {
	return syscall.Kill(-group, signal) == nil // a negative ID addresses a group
}
