package checkpoint

import (
	"errors"
	"syscall"

	"qserver/storage/tree"
	"qserver/storage/ulog"
)

// RequireLog records in a new or restored tree that it depends on its log, by setting Base.Place. Until its first
// checkpoint, the tree would otherwise look like a backup, and the loss of the whole log would go unnoticed. If the
// disk is full, RequireLog returns nil and leaves this to that checkpoint. Call it after Replay, before f is shared.
func (f *File) RequireLog() error {
	if f.base.Place != (ulog.Place{}) {
		return nil // already recorded
	}

	base := f.base
	base.Place = f.ulog.End()
	err := f.Update(func(tx *tree.Tx) error { return putBase(tx, &base) })
	if errors.Is(err, syscall.ENOSPC) {
		return nil
	}
	if err != nil {
		return err
	}

	f.base = base
	return nil
}
