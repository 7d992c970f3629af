package cluster

import (
	"errors"
	"strings"
	"syscall"
	"testing"

	"qserver/e2e/support/faultfs"
	"qserver/storage/datadir"
)

// TestFilesCrash replaces a file, and cuts the power at every operation: it is the whole old one or the whole new one.
func TestFilesCrash(t *testing.T) {
	fs := faultfs.New()
	f := files{fs, "/cluster"}
	type written struct{ from, n int }
	all := []written{{0, 0}}
	for n := 1; n < 5; n++ {
		if err := f.write("file", strings.Repeat("x", n*700)); err != nil {
			t.Fatal(err)
		}
		all = append(all, written{fs.Len(), n})
	}
	for c := fs.Replay(); c.Next(); {
		least := 0
		for _, w := range all {
			if w.from <= c.N() {
				least = w.n
			}
		}
		for _, p := range faultfs.Policies() {
			var got string
			_, err := files{c.Crash(p, 1), "/cluster"}.read("file", &got)
			if n := len(got) / 700; err != nil || n < least || n > least+1 || len(got)%700 != 0 {
				t.Fatalf("policy %d, operation %d: got %d bytes, %v, want %d or the next", p, c.N(), len(got), err, least*700)
			}
		}
	}
}

// TestFilesReuseTempFile replaces a file on a full disk, through a temporary file that an earlier write has left. It
// cuts the power at every operation.
func TestFilesReuseTempFile(t *testing.T) {
	old, _ := encodeChecksummed("old")
	leftover, _ := encodeChecksummed(strings.Repeat("leftover", 200))
	fs := faultfs.New()
	fs.WriteFile("/cluster/file", old)
	fs.WriteFile("/cluster/file"+tempSuffix, leftover)
	fs.SetSpace(0)

	want := strings.Repeat("new", 300)
	if err := (files{fs, "/cluster"}).write("file", want); err != nil {
		t.Fatal(err)
	}
	for c := fs.Replay(); c.Next(); {
		for _, p := range faultfs.Policies() {
			var got string
			_, err := files{c.Crash(p, 1), "/cluster"}.read("file", &got)
			if err != nil || got != want && (got != "old" || c.N() >= fs.Len()) {
				t.Fatalf("policy %d, operation %d of %d: got %.20q, %v", p, c.N(), fs.Len(), got, err)
			}
		}
	}
}

// TestFilesDamaged: no file that was cut short, or in which a byte has changed, is taken for what was written.
func TestFilesDamaged(t *testing.T) {
	fs := faultfs.New()
	f := files{fs, "/cluster"}
	if err := f.write(identityFile, &identity{ID: "id", Cluster: "cluster"}); err != nil {
		t.Fatal(err)
	}
	whole, err := fs.ReadFile("/cluster/" + identityFile)
	if err != nil {
		t.Fatal(err)
	}
	for i := range whole {
		changed := append([]byte(nil), whole...)
		changed[i] ^= 1
		for what, b := range map[string][]byte{"cut": whole[:i], "changed": changed} {
			damaged := faultfs.New()
			damaged.WriteFile("/cluster/"+identityFile, b)
			var got identity
			if _, err := (files{damaged, "/cluster"}).read(identityFile, &got); !errors.Is(err, datadir.ErrCorrupt) {
				t.Errorf("%s at byte %d: got %+v, %v, want %v", what, i, got, err, datadir.ErrCorrupt)
			}
		}
	}
}

// TestFilesNotWritten: when a write fails, the old file stays.
func TestFilesNotWritten(t *testing.T) {
	for _, kind := range []faultfs.Kind{faultfs.Create, faultfs.Write, faultfs.Sync, faultfs.Rename} {
		fs := faultfs.New()
		f := files{fs, "/cluster"}
		if err := f.write("file", "old"); err != nil {
			t.Fatal(err)
		}
		fs.Inject(func(o faultfs.Op) error {
			if o.Kind == kind {
				return faultfs.Short(syscall.EIO)
			}
			return nil
		})
		if err := f.write("file", "new"); !errors.Is(err, syscall.EIO) {
			t.Errorf("%s fails: got %v", kind, err)
		}
		var got string
		if _, err := f.read("file", &got); err != nil || got != "old" {
			t.Errorf("%s fails: got %q, %v, want the old file", kind, got, err)
		}
	}
}
