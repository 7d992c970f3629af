package checkpoint

import (
	"qserver/storage/schema"
	"qserver/storage/tree"
	"qserver/storage/ulog"
)

// AdoptOldBackup reports whether the tree is a backup made by release ae20f92, and if so lets it start a log of its
// own. Call it before Follow, and only if the data directory has no log.
//
// A tree without its log normally counts as corrupt, unless a zero Base.Place marks it as a backup. That release did
// not set the mark, so AdoptOldBackup sets it on any tree that the release wrote last.
func (f *File) AdoptOldBackup() (bool, error) {
	fromLaterRelease, err := f.writtenByLaterRelease()
	if err != nil {
		return false, err
	}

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

// writtenByLaterRelease reports whether a release after ae20f92 has written the tree.
func (f *File) writtenByLaterRelease() (bool, error) {
	// Every later release writes schema.IDsKey when it starts. A repair replaces that row with schema.RecountKey.
	var indexed, repaired bool
	err := f.View(func(view *tree.View) (err error) {
		if _, indexed, err = view.Get(schema.Meta, schema.IDsKey); err != nil {
			return err
		}

		_, repaired, err = view.Get(schema.Meta, schema.RecountKey)
		return err
	})
	return indexed || repaired, err
}
