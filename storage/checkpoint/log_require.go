package checkpoint

import (
	"errors"
	"syscall"

	"qserver/storage/tree"
	"qserver/storage/ulog"
)

// RequireLog records the update log's end position in a new or restored tree file. Without that position, the file
// looks like a backup, which needs no log, so a missing log would go unnoticed.
//
// Call it after Replay, before f is shared.
func (f *File) RequireLog() error {
	if f.base.Place != (ulog.Place{}) {
		return nil // already recorded
	}

	base := f.base
	base.Place = f.ulog.End()
	err := f.Update(func(tx *tree.Tx) error { return putBase(tx, &base) })
	if errors.Is(err, syscall.ENOSPC) {
		return nil // start despite the full disk: the first checkpoint records the position too
	}
	if err != nil {
		return err
	}

	f.base = base
	return nil
}
