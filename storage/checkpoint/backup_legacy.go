package checkpoint

import (
	"qserver/storage/schema"
	"qserver/storage/tree"
	"qserver/storage/ulog"
)

// AdoptOldBackup lets a backup made by release ae20f92 start a log of its own, and reports whether the tree is such a backup. Call it
// before Follow, and only if the data directory has no log.
//
// That release did not mark its backups (see detachFromLog), so any tree that it wrote last is accepted. Every later
// release writes schema.IDsKey when it starts; a repair replaces that row with schema.RecountKey.
func (f *File) AdoptOldBackup() (bool, error) {
	var indexed, repaired bool
	err := f.View(func(v *tree.View) (err error) {
		if _, indexed, err = v.Get(schema.Meta, schema.IDsKey); err != nil {
			return err
		}
		_, repaired, err = v.Get(schema.Meta, schema.RecountKey)
		return err
	})
	if err != nil {
		return false, err
	}

	fromLaterRelease := indexed || repaired
	alreadyDetached := f.base.Place == ulog.Place{}
	if fromLaterRelease || alreadyDetached {
		return false, nil
	}

	f.base.Place = ulog.Place{}
	err = f.Update(func(tx *tree.Tx) error { return putBase(tx, &f.base) })
	if err != nil {
		return false, err
	}
	return true, nil
}
