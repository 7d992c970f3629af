package textfile

import (
	"bytes"
	"fmt"
	"io"
	"io/fs"
	"os"
)

// The limits of files that are read into memory, so that naming the wrong file cannot exhaust it. docs/limits.md lists them.
const (
	MaxConfigSize = 512 << 10 // parsing YAML can take 700 times its size
	MaxSize       = 4 << 20   // certificates and secrets
	MaxListSize   = 32 << 20  // files with an entry for each user or queue
)

// TooLargeError refuses input of more than Limit bytes.
type TooLargeError struct{ Limit int64 }

func (e TooLargeError) Error() string {
	n, unit := e.Limit, "bytes"
	for _, larger := range []string{"KiB", "MiB", "GiB"} {
		if n%1024 == 0 {
			n, unit = n/1024, larger
		}
	}
	return fmt.Sprintf("larger than the limit of %d %s", n, unit)
}

// ReadBytes is os.ReadFile for a file of at most limit bytes.
func ReadBytes(path string, limit int64) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	content, err := ReadRest(nil, f, limit)
	if err == (TooLargeError{limit}) {
		err = &fs.PathError{Op: "read", Path: path, Err: err}
	}
	return content, err
}

// ReadRest returns head followed by the rest of f, or a TooLargeError if they exceed limit together. It refuses a regular file by its
// size, and stops reading a pipe or device just past the limit.
func ReadRest(head []byte, f *os.File, limit int64) ([]byte, error) {
	size := int64(len(head))
	if unread, known := unreadSize(f); known && size+unread > limit {
		return nil, TooLargeError{limit}
	}

	pieces := [][]byte{head} // a growing buffer would take several times the limit
	for size <= limit {
		piece := make([]byte, 64<<10)
		n, err := io.ReadFull(f, piece)
		atEnd := err == io.EOF || err == io.ErrUnexpectedEOF
		if err != nil && !atEnd {
			return nil, err
		}

		pieces = append(pieces, piece[:n])
		size += int64(n)
		if atEnd {
			break
		}
	}

	if size > limit {
		return nil, TooLargeError{limit}
	}
	return bytes.Join(pieces, nil), nil
}

// unreadSize returns the number of bytes after f's offset, which is known only for a regular file.
func unreadSize(f *os.File) (size int64, known bool) {
	info, err := f.Stat()
	if err != nil || !info.Mode().IsRegular() {
		return 0, false
	}
	offset, err := f.Seek(0, io.SeekCurrent)
	if err != nil {
		return 0, false
	}
	return info.Size() - offset, true
}
