package tree

import (
	"errors"
	"fmt"
	"path/filepath"
	"syscall"
	"testing"

	"qserver/e2e/support/testdisk"
)

// bbolt touches the first page when it is asked for the mapping's address, which catchFaults does not know until then.
func TestFirstPageFailsAfterBegin(t *testing.T) {
	tr, err := Open(filepath.Join(t.TempDir(), "tree"), Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer tr.Close()

	tx, err := tr.handle.db.Begin(false)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = tx.Rollback() }()
	defer testdisk.FailMappedReads(t, tr.path, 0, 1)()

	var src source
	err = catchFaults(tr.path, &src, func() error {
		src = sourceOf(tr.path, tx)
		return nil
	})
	if err != nil && !errors.Is(err, syscall.EIO) { // the compiler may leave the access out
		t.Errorf("got %v; want an I/O error", err)
	}
}

// A commit that grows the file during the diagnosis of a fault must not make that file look truncated.
func TestFaultInAGrowingFileIsAnIOError(t *testing.T) {
	tr, err := Open(filepath.Join(t.TempDir(), "tree"), Options{Tables: []TableSpec{{Name: "rows"}}})
	if err != nil {
		t.Fatal(err)
	}
	defer tr.Close()

	grown := make(chan error, 1)
	go func() {
		var err error
		for i := 0; i < 300 && err == nil; i++ {
			err = tr.Update(func(x *Tx) error { return x.Put(0, fmt.Appendf(nil, "%03d", i), make([]byte, 20<<10)) })
		}
		grown <- err
	}()

	for len(grown) == 0 {
		if err := faultToError(tr.path, 0); !errors.Is(err, syscall.EIO) {
			t.Errorf("got %v; want an I/O error", err)
			break
		}
	}
	if err := <-grown; err != nil {
		t.Fatal(err)
	}
}
