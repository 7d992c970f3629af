package client

import "io"

// countingWriter counts the bytes that w has accepted.
type countingWriter struct {
	w       io.Writer
	written int64
}

func (c *countingWriter) Write(p []byte) (int, error) {
	n, err := c.w.Write(p)
	c.written += int64(n)
	return n, err
}

// writeWhole calls write for w. If that fails in a regular file, as on a full disk, it removes the incomplete output.
// Otherwise, the next run would continue that line, and acknowledge a message that cannot be read back.
func writeWhole(w io.Writer, write func(io.Writer) error) error {
	file := regularFile(w)
	if file == nil {
		return write(w)
	}

	before, err := file.Stat()
	if err != nil {
		return err
	}

	output := countingWriter{w: file}
	err = write(&output)
	if err == nil || output.written == 0 {
		return err
	}

	// With any other size, the end of the file is not ours to remove.
	if after, statErr := file.Stat(); statErr == nil && after.Size() == before.Size()+output.written {
		if file.Truncate(before.Size()) == nil {
			file.Seek(before.Size(), io.SeekStart) // the shell may pass the same descriptor to its next command
		}
	}
	return err
}
