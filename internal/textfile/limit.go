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

// Error states the limit in the largest unit that divides it evenly, such as "4 MiB".
func (e TooLargeError) Error() string {
	amount := e.Limit
	unit := "bytes"
	for _, larger := range []string{"KiB", "MiB", "GiB"} {
		if amount%1024 == 0 {
			amount /= 1024
			unit = larger
		}
	}

	return fmt.Sprintf("larger than the limit of %d %s", amount, unit)
}

// ReadBytes returns the contents of a file. If it has more than limit bytes, the error wraps a [TooLargeError].
func ReadBytes(path string, limit int64) ([]byte, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	content, err := ReadRest(nil, file, limit)
	if err == (TooLargeError{Limit: limit}) {
		err = &fs.PathError{Op: "read", Path: path, Err: err}
	}
	return content, err
}

// ReadRest returns head followed by the rest of file, or a TooLargeError if they exceed limit together. It refuses a
// regular file by its size, and stops reading a pipe or device just past the limit.
func ReadRest(head []byte, file *os.File, limit int64) ([]byte, error) {
	size := int64(len(head))
	if unread, known := unreadSize(file); known && size+unread > limit {
		return nil, TooLargeError{Limit: limit}
	}

	const pieceSize = 64 << 10
	pieces := [][]byte{head} // a growing buffer would take several times the limit
	for size <= limit {
		piece := make([]byte, pieceSize)
		count, err := io.ReadFull(file, piece)
		atEnd := err == io.EOF || err == io.ErrUnexpectedEOF
		if err != nil && !atEnd {
			return nil, err
		}

		pieces = append(pieces, piece[:count])
		size += int64(count)
		if atEnd {
			break
		}
	}

	if size > limit {
		return nil, TooLargeError{Limit: limit}
	}
	return bytes.Join(pieces, nil), nil
}

// unreadSize returns the number of bytes after file's offset, which is known only for a regular file.
func unreadSize(file *os.File) (size int64, known bool) {
	info, err := file.Stat()
	if err != nil || !info.Mode().IsRegular() {
		return 0, false
	}

	offset, err := file.Seek(0, io.SeekCurrent)
	if err != nil {
		return 0, false
	}
	return info.Size() - offset, true
}
