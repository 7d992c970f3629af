package jobcommand

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"syscall"
)

// withLineEnd returns body with a final LF. An empty body becomes an empty line.
func withLineEnd(body []byte) []byte {
	if bytes.HasSuffix(body, []byte("\n")) {
		return body
	}
	return append(slices.Clip(body), '\n') // Clip forces a copy, which leaves the caller's buffer alone
}

// input is a command's standard input. It is a pipe for bodies of every size, because programs can tell the difference:
// a script may test -p /dev/stdin, and Python's asyncio refuses a file.
//
// If the worker wrote to a running command, its death would look like the end of the body. So it fills the pipe
// beforehand, and leaves the rest to a cat that outlives it. Growing the pipe instead would use up Linux's
// pipe-user-pages-soft, which shrinks the new pipes of all the user's processes.
type input struct {
	readEnd, writeEnd *os.File
	finishWriting     func() error // returns once the body has been written, or has no reader left
}

// openInput creates the pipe for a command's standard input, and starts to write body to it. The caller must call
// finishWriting, which blocks until the rest is written, and close both ends.
func openInput(body []byte) (*input, error) {
	readEnd, writeEnd, err := os.Pipe()
	if err != nil {
		return nil, err
	}

	rest := fillPipe(writeEnd, body)
	finishWriting := startFeeding(writeEnd, rest)
	return &input{readEnd: readEnd, writeEnd: writeEnd, finishWriting: finishWriting}, nil
}

// discard frees the input of a command that did not start.
func (in *input) discard() {
	in.readEnd.Close()
	in.finishWriting()
	in.writeEnd.Close()
}

// fillPipe writes as much of body as fits into pipe, and returns the rest. It relies on os.Pipe's ends being
// non-blocking.
func fillPipe(pipe *os.File, body []byte) (rest []byte) {
	raw, err := pipe.SyscallConn()
	if err != nil {
		return body
	}

	written := 0
	raw.Control(func(fd uintptr) {
		written, _ = syscall.Write(int(fd), body)
	})
	written = max(written, 0) // a failed write returns -1
	return body[written:]
}

// startFeeding arranges for rest, the part of a job's body that did not fit into pipe, to be written to it. The
// function that it returns blocks until all is written, or the pipe has no reader left.
func startFeeding(pipe *os.File, rest []byte) func() error {
	if len(rest) == 0 {
		return func() error { return nil }
	}

	// Prefer a cat process, which outlives the worker. If the worker died while writing, the command would take a part
	// of the body for all of it.
	cat, err := startCat(pipe, rest)
	if err != nil { // a minimal container has no cat
		return func() error {
			pipe.Write(rest) // fails if the command does not read all of it, which is allowed
			return nil
		}
	}

	return func() error {
		err := cat.Wait()
		if err != nil && !isDisconnected(pipe) {
			return fmt.Errorf("cannot pass the body to the command: cat: %v", err)
		}
		return nil
	}
}

// startCat starts a cat process that writes data to pipe, and goes on doing so even if the worker dies.
func startCat(pipe *os.File, data []byte) (*exec.Cmd, error) {
	file, err := createAnonymousFile(data)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	cat := exec.Command("cat")
	cat.Stdin = file
	cat.Stdout = pipe
	cat.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // to survive a signal to the worker's group
	return cat, cat.Start()
}

// createAnonymousFile returns a file that holds body, and that disappears when its last reader closes it.
func createAnonymousFile(body []byte) (*os.File, error) {
	file, err := createMemoryFile()
	if err != nil {
		file, err = createUnlinkedFile()
	}
	if err != nil {
		return nil, err
	}

	if _, err := file.WriteAt(body, 0); err != nil {
		file.Close()
		return nil, err
	}
	return file, nil
}

// createUnlinkedFile creates a temporary file and removes its name, so that it disappears once it is closed.
func createUnlinkedFile() (*os.File, error) {
	file, err := os.CreateTemp("", "qserver-job-")
	if err != nil {
		return nil, err
	}

	if err := os.Remove(file.Name()); err != nil {
		file.Close()
		return nil, err
	}
	return file, nil
}
