package joblog

import (
	"bufio"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"

	"github.com/klauspost/compress/zstd"
)

// fileReader reads the entries of plain and compressed files, one file at a time.
type fileReader struct {
	dir     string
	active  file
	lines   *bufio.Reader
	decoder *zstd.Decoder
}

func newFileReader(dir string, active file) *fileReader {
	decoder, _ := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(windowBytes)) // the options are valid
	return &fileReader{dir: dir, active: active, lines: bufio.NewReaderSize(nil, maxLine), decoder: decoder}
}

func (r *fileReader) close() { r.decoder.Close() }

// read calls use with the entries of a file. It reports whether it could read them all.
func (r *fileReader) read(ctx context.Context, f file, use func(line)) (whole bool) {
	in, err := r.open(f)
	damaged := false
	if err == nil {
		defer in.Close()
		var size int64
		err = eachLine(r.lines, func(l line) error {
			if size += int64(len(l)); l.whole() {
				use(l)
			} else {
				damaged = true
			}
			return ctx.Err()
		})
		damaged = damaged || size == 0 || f == r.active && size < f.size
	}
	return err == nil && !damaged
}

// open points r.lines at a file's entries.
func (r *fileReader) open(f file) (io.Closer, error) {
	name, limit := f.closedName(), int64(maxFileBytes)
	if f == r.active {
		limit = f.size
		in, err := openFile(r.dir, f.activeName(), os.O_RDONLY)
		if !errors.Is(err, fs.ErrNotExist) {
			r.lines.Reset(&yielding{Reader: io.LimitReader(in, limit)})
			return in, err
		}
		name = r.rotatedName(f)
	}
	in, err := openFile(r.dir, name, os.O_RDONLY)
	if err != nil {
		return nil, err
	}
	if err := r.decoder.Reset(in); err != nil {
		return nil, errors.Join(err, in.Close())
	}
	r.lines.Reset(&yielding{Reader: io.LimitReader(r.decoder, limit)})
	return in, nil
}

// rotatedName finds the file that was active when the scan began.
func (r *fileReader) rotatedName(active file) string {
	if dir, err := os.Open(r.dir); err == nil {
		defer dir.Close()
		for names, _ := dir.Readdirnames(1); len(names) > 0; names, _ = dir.Readdirnames(1) {
			if f := parseName(names[0]); f.number == active.number && f.closedName() == names[0] {
				return names[0]
			}
		}
	}
	return active.closedName()
}
