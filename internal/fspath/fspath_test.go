package fspath

import (
	"errors"
	"os"
	"strings"
	"syscall"
	"testing"
)

func TestLookups(t *testing.T) {
	dir := t.TempDir() + "/"
	if err := os.WriteFile(dir+"file", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink("missing", dir+"broken"); err != nil {
		t.Fatal(err)
	}

	for _, c := range []struct {
		name          string
		exists, taken bool
		err           error
	}{
		{name: "file", exists: true, taken: true},
		{name: "missing"},
		{name: "file/child"},
		{name: "broken", taken: true},
		{name: strings.Repeat("x", 300), err: syscall.ENAMETOOLONG},
	} {
		if got, err := Exists(dir + c.name); got != c.exists || !errors.Is(err, c.err) {
			t.Errorf("Exists(%q) = %v, %v; want %v, %v", c.name, got, err, c.exists, c.err)
		}
		if got, err := Taken(dir + c.name); got != c.taken || !errors.Is(err, c.err) {
			t.Errorf("Taken(%q) = %v, %v; want %v, %v", c.name, got, err, c.taken, c.err)
		}
	}
}
