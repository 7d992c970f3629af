package checkpoint

import (
	"errors"
	"syscall"

	"qserver/storage/tree"
	"qserver/storage/ulog"
)

// RequireLog marks a new or restored tree file as incomplete without its update log, so that the loss of the whole log
// is noticed. The mark is Base.Place, which says where in the log to resume. A tree without it looks like a backup,
// which needs no log.
//
// The first checkpoint sets the mark too, so a full disk is not an error. Call RequireLog after Replay, before f is
// shared.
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
