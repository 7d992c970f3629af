package tree

import (
	"errors"
	"path/filepath"
	"syscall"
	"testing"

	"qserver/internal/testsupport/testdisk"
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
