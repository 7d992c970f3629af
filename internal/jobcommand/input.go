package jobcommand

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"syscall"
)

// withLineEnd returns body with a final LF. An empty body becomes an empty line.
func withLineEnd(body []byte) []byte {
	if bytes.HasSuffix(body, []byte("\n")) {
		return body
	}
	return append(slices.Clip(body), '\n')
}

// openInput returns a standard input that already holds all of body. If the worker wrote to a running command instead,
// its death would look like the end of the body.
//
// The input is a pipe whenever the body fits into one, because programs can tell the difference: for example, each
// open of /dev/stdin starts a file from its beginning.
func openInput(body []byte) (*os.File, error) {
	readEnd, writeEnd, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer writeEnd.Close()

	if fillPipe(writeEnd.Fd(), body) {
		return readEnd, nil
	}
	readEnd.Close()

	file, err := fileWith(body)
	if err != nil {
		return nil, fmt.Errorf("cannot store a body of %d bytes for the command: %w", len(body), err)
	}
	return file, nil
}

// fillPipe writes body to an empty pipe without blocking, and reports whether all of it fit.
func fillPipe(pipe uintptr, body []byte) bool {
	if err := syscall.SetNonblock(int(pipe), true); err != nil {
		return false
	}
	growPipe(pipe, len(body))

	written, _ := syscall.Write(int(pipe), body)
	return written == len(body)
}

// fileWith returns a file that holds body, and that disappears when its last reader closes it.
func fileWith(body []byte) (*os.File, error) {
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

func createUnlinkedFile() (*os.File, error) {
	file, err := os.CreateTemp("", "qserver-job-")
	if err != nil {
		return nil, fmt.Errorf("%w; set TMPDIR to a writable directory", err)
	}

	if err := os.Remove(file.Name()); err != nil {
		file.Close()
		return nil, err
	}
	return file, nil
}
