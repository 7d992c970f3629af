package joblog

import (
	"bufio"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"runtime"

	"github.com/klauspost/compress/zstd"
)

var errCorrupt = errors.New("the file is corrupt")

// fileReader reads the entries of plain and compressed files, one file at a time.
type fileReader struct {
	dir     string
	lines   *bufio.Reader
	decoder *zstd.Decoder
}

// newFileReader returns a reader for the log files in dir. The caller must close it.
func newFileReader(dir string) *fileReader {
	// The options are valid, so this cannot fail.
	decoder, _ := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(windowBytes))

	return &fileReader{
		dir:     dir,
		lines:   bufio.NewReaderSize(nil, maxLine), // open sets the source
		decoder: decoder,
	}
}

func (r *fileReader) close() { r.decoder.Close() }

// read calls use with each well-formed line of a log file. It returns an error unless it could read the whole file:
// for example errCorrupt, after reading what it can, if the file has other lines, or is empty or shorter than expected.
func (r *fileReader) read(ctx context.Context, logFile file, use func(line)) error {
	in, err := r.open(logFile)
	if err != nil {
		return err
	}
	defer in.Close()

	var bytesRead int64
	corrupt := false
	err = eachLine(r.lines, func(logLine line) error {
		bytesRead += int64(len(logLine))
		if logLine.wellFormed() {
			use(logLine)
		} else {
			corrupt = true
		}
		return ctx.Err()
	})
	if err != nil {
		return err
	}

	truncated := !logFile.compressed && bytesRead < logFile.size
	if corrupt || truncated || bytesRead == 0 {
		return errCorrupt
	}
	return nil
}

// open points r.lines at a file's entries. If a plain file has been compressed in the meantime, it opens the compressed
// one. The caller must close the result.
func (r *fileReader) open(logFile file) (io.Closer, error) {
	if logFile.compressed {
		return r.openCompressed(logFile.compressedName(), maxFileBytes)
	}

	in, err := openFile(r.dir, logFile.plainName(), os.O_RDONLY)
	if errors.Is(err, fs.ErrNotExist) {
		return r.openCompressed(r.rotatedName(logFile), logFile.size)
	}
	if err != nil {
		return nil, err
	}

	r.lines.Reset(&yieldingReader{Reader: io.LimitReader(in, logFile.size)})
	return in, nil
}

// openCompressed points r.lines at up to limit decompressed bytes of a file. The caller must close the result.
func (r *fileReader) openCompressed(name string, limit int64) (io.Closer, error) {
	in, err := openFile(r.dir, name, os.O_RDONLY)
	if err != nil {
		return nil, err
	}

	if err := r.decoder.Reset(in); err != nil {
		return nil, errors.Join(err, in.Close())
	}

	r.lines.Reset(&yieldingReader{Reader: io.LimitReader(r.decoder, limit)})
	return in, nil
}

// rotatedName returns the compressed name of a file that was plain when the scan began. It searches by number, because
// the period in the name may have grown since then.
func (r *fileReader) rotatedName(plain file) string {
	dir, err := os.Open(r.dir)
	if err != nil {
		return plain.compressedName()
	}
	defer dir.Close()

	for {
		names, _ := dir.Readdirnames(1)
		if len(names) == 0 { // the end of the directory, or an error
			return plain.compressedName()
		}

		name := names[0]
		candidate := parseName(name)
		if candidate.number == plain.number && candidate.compressedName() == name {
			return name
		}
	}
}

// yieldingReader lets other goroutines run after about a millisecond of work. Yielding more often costs as much as the
// work.
type yieldingReader struct {
	io.Reader
	bytesSinceYield int
}

// Read reads from the underlying reader, and now and then lets other goroutines run first.
func (y *yieldingReader) Read(buf []byte) (int, error) {
	const bytesBetweenYields = 512 << 10

	y.bytesSinceYield += len(buf)
	if y.bytesSinceYield >= bytesBetweenYields {
		y.bytesSinceYield = 0
		runtime.Gosched()
	}

	return y.Reader.Read(buf)
}
