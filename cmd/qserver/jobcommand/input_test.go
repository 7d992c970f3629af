package jobcommand

import (
	"bytes"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// runWithInput returns the output and the result of a shell script.
func runWithInput(t *testing.T, script string, body []byte) ([]byte, error) {
	var output bytes.Buffer
	cmd := exec.Command("/bin/sh", "-c", script)
	cmd.Env = []string{"PATH=/bin:/usr/bin"}
	cmd.Stdout = &output
	p, err := startProcess(cmd, body)
	if err != nil {
		t.Fatal(err)
	}

	go p.copyStderr(t.Context(), NewOutput(io.Discard, nil))
	err = p.wait(t.Context())
	return output.Bytes(), err
}

func TestInputIsAPipeWithTheWholeBody(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("TMPDIR", dir)

	for name, path := range map[string]string{"with cat": os.Getenv("PATH"), "without cat": dir} {
		t.Setenv("PATH", path)
		for _, size := range []int{0, 1, 64 << 10, 64<<10 + 1, 3 << 20} {
			body := bytes.Repeat([]byte("abc"), size)[:size]
			got, err := runWithInput(t, "test -p /dev/stdin && cat", body)
			if err != nil || !bytes.Equal(got, body) {
				t.Errorf("%d bytes %s: read %d bytes with error %v, want the body", size, name, len(got), err)
			}
		}

		if _, err := runWithInput(t, "exec <&-; sleep 0.05", make([]byte, 3<<20)); err != nil {
			t.Errorf("an unread body %s: %v, want success", name, err)
		}
	}

	if files, _ := os.ReadDir(dir); len(files) > 0 {
		t.Errorf("TMPDIR holds %v, want nothing", files)
	}
}

func TestBrokenInputFailsTheCommand(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("PATH", dir)
	if err := os.WriteFile(filepath.Join(dir, "cat"), []byte("#!/bin/sh\nkill -9 $$\n"), 0o700); err != nil {
		t.Fatal(err)
	}

	count, err := runWithInput(t, "exec wc -c", make([]byte, 3<<20))
	if len(count) > 0 || err == nil || !strings.Contains(err.Error(), "cannot pass the body") {
		t.Errorf("with a killed cat, wc printed %q with error %v, want no output and an error about the body", count, err)
	}
}
