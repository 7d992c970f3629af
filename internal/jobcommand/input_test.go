package jobcommand

import (
	"bytes"
	"io"
	"os"
	"testing"
)

func TestInputHoldsTheWholeBody(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("TMPDIR", dir)
	if file, err := createMemoryFile(); err == nil {
		file.Close()
		t.Setenv("TMPDIR", "/missing") // no directory is writable in a read-only container
	}

	for _, size := range []int{0, 1, 64 << 10, 64<<10 + 1, 1 << 20, 1<<20 + 1} {
		body := bytes.Repeat([]byte("abc"), size)[:size]
		for name, open := range map[string]func([]byte) (*os.File, error){"openInput": openInput, "fileWith": fileWith} {
			input, err := open(body)
			if err != nil {
				t.Fatalf("%s of %d bytes: %v", name, size, err)
			}
			if files, _ := os.ReadDir(dir); len(files) > 0 {
				t.Errorf("%s of %d bytes left %v in TMPDIR, want nothing", name, size, files)
			}

			got, err := io.ReadAll(input)
			input.Close()
			if err != nil || !bytes.Equal(got, body) {
				t.Errorf("%s of %d bytes: read %d bytes with error %v, want the body", name, size, len(got), err)
			}
		}
	}
}
