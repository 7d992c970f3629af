package offline

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"qserver/storage/datadir"
	"qserver/storage/schema"
	"qserver/storage/tree"
	"qserver/storage/ulog"
)

// undoneCheckpoint is the loss of a repair that needs the checkpoint of a lost meta page, and cannot find it intact.
const undoneCheckpoint = "possibly the last checkpoint, whose meta page is lost: its messages cannot be counted, " +
	"and those that it had removed may reappear"

// recoverCheckpoint handles a tree that has lost a meta page, and that s has read as of the other one. That is enough
// if the log still has the records since then. Otherwise the lost page may have had a later checkpoint, after which the
// log was released. If that one is found, s starts over with it, on a copy of the tree.
//
// By invariant I1, a complete tree is right if the log continues from its position and chain. That excludes every stale
// root. If a crash has left two such trees, the earlier one was committed.
func (s *treeScan) recoverCheckpoint(disk *rescueFS, progress Progress) error {
	logDir := datadir.LogPath(filepath.Dir(s.path))
	if suffices, err := logContinues(logDir, disk, s.base); err != nil || suffices {
		return err
	}

	s.checkpointUndone = true
	if !s.hasBase {
		return nil // nothing shows which roots are later than the surviving one
	}

	copyPath := s.path + readableSuffix
	if s.source != copyPath {
		if err := disk.copyFile(s.path, copyPath); err != nil {
			return err
		}
	}

	opts := tree.Options{Tables: schema.Specs()}
	searching := stepProgress(progress, "looking for the last checkpoint")
	found, err := tree.RebuildMeta(copyPath, opts, searching, func(view *tree.View) (uint64, bool, error) {
		base, isLater, err := laterBase(view, s.base)
		if err != nil || !isLater {
			return 0, false, err
		}
		continues, err := logContinues(logDir, disk, base)
		return base.Position.LSN, continues, err
	})
	if err != nil || !found {
		return err
	}

	*s = treeScan{path: s.path, source: copyPath, losses: s.losses}
	s.losses = append(s.losses, fmt.Sprintf("a meta page of %s: its checkpoint was recovered in full", s.path))
	return s.read(progress)
}

// laterBase returns the checkpoint that view has, and whether it is one of a running store that is later than older.
func laterBase(view *tree.View, older schema.Base) (base schema.Base, isLater bool, err error) {
	value, found, err := view.Get(schema.Meta, schema.BaseKey)
	if err != nil || !found {
		return base, false, err
	}

	base, err = schema.DecodeBase(value)
	return base, err == nil && base.Position.LSN > older.Position.LSN && base.Place != ulog.Place{}, nil
}

// logContinues reports whether the log in dir has what directly follows the checkpoint base. Corruption after the first
// such record does not matter. A backup, which has no log, needs none.
func logContinues(dir string, disk ulog.FS, base schema.Base) (bool, error) {
	errRecord := errors.New("a record follows")
	_, err := ulog.Check(dir, disk, base.Position, base.Place, func(*ulog.Record) error { return errRecord })

	_, corrupt := errors.AsType[*ulog.CorruptError](err)
	switch {
	case err == nil, errors.Is(err, errRecord):
		return true, nil
	case corrupt:
		return false, nil
	case errors.Is(err, fs.ErrNotExist):
		return base.Place == ulog.Place{}, nil
	}
	return false, err
}
