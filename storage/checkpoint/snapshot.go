package checkpoint

import (
	"bytes"
	"errors"
	"fmt"

	"qserver/storage/schema"
	"qserver/storage/tree"
	"qserver/storage/ulog"
)

// AdoptSnapshot verifies every row of the file at path, a snapshot of another node's tree, and prepares it for use by
// this node. The local log must begin after the returned position. history is the ID that all nodes with this data
// share, and master is the host:port of the master to follow.
func AdoptSnapshot(
	path string, history [16]byte, master string, progress func(done, total int64),
) (position ulog.Position, err error) {
	report, err := tree.Check(path, tree.Options{Tables: schema.Specs()}, progress, nil)
	if err != nil {
		return position, fmt.Errorf("verify the snapshot: %w", err)
	}

	for _, problem := range report.Problems {
		if !errors.Is(problem, tree.ErrRowsLost) { // the other node does not have those rows either
			return position, fmt.Errorf("verify the snapshot: %w", problem)
		}
	}

	return detachFromLog(path, func(tx *tree.Tx, _ *schema.Base) error {
		historyErr := tx.Put(schema.Meta, schema.HistoryKey, history[:])
		masterErr := tx.Put(schema.Meta, schema.MasterKey, []byte(master))
		return errors.Join(historyErr, masterErr)
	})
}

// SalvageSnapshot rewrites a snapshot of a corrupt tree without its corrupt messages, so that AdoptSnapshot accepts it.
func (f *File) SalvageSnapshot(path string, progress func(done, total int64)) error {
	_, _, err := tree.Defrag(path, tree.Options{Tables: schema.Specs(), Log: f.log}, progress)
	return err
}

// Backup writes a snapshot of the tree, in the state that view selects, to path. The snapshot needs no log.
func (f *File) Backup(view tree.Viewer, path string) error {
	if err := f.CopyFile(view, path, nil); err != nil {
		return err
	}

	changeNothing := func(*tree.Tx, *schema.Base) error { return nil }
	_, err := detachFromLog(path, changeNothing)
	return err
}

// detachFromLog marks the snapshot at path as independent of any log files, and returns the position (LSN and checksum)
// of the last record that it includes. Without that mark, a tree that lacks its log is treated as corrupt, because many
// later records may have been lost.
//
// The mark is in schema.Base, the row that describes the last checkpoint. change may edit that row and write others in
// the same transaction.
func detachFromLog(path string, change func(*tree.Tx, *schema.Base) error) (position ulog.Position, err error) {
	snapshot, err := tree.Open(path, tree.Options{Tables: schema.Specs()})
	if err != nil {
		return position, fmt.Errorf("open the snapshot: %w", err)
	}

	err = snapshot.Update(func(tx *tree.Tx) error {
		base, err := storedOrInitialBase(tx)
		if err != nil {
			return err
		}

		// Place is the log file and offset at which a replay starts. Its zero value is the mark.
		base.Place = ulog.Place{}

		position = base.Position
		if err := change(tx, &base); err != nil {
			return err
		}

		return putBase(tx, &base)
	})

	closeErr := snapshot.Close()
	if err := errors.Join(err, closeErr); err != nil {
		return position, fmt.Errorf("prepare the snapshot: %w", err)
	}
	return position, nil
}

// storedOrInitialBase returns the tree's log position and counters, or those of an empty tree if it has stored none.
func storedOrInitialBase(tx *tree.Tx) (base schema.Base, err error) {
	value, found, err := tx.Get(schema.Meta, schema.BaseKey)
	if err != nil {
		return base, err
	}

	if !found {
		base.NextID = 1
		base.NextQueue = 1
		return base, nil
	}

	return schema.DecodeBase(bytes.Clone(value))
}

// putBase writes both copies of the row that holds the log position and the counters.
func putBase(tx *tree.Tx, base *schema.Base) error {
	value := schema.AppendBase(nil, base)
	primaryErr := tx.Put(schema.Meta, schema.BaseKey, value)
	copyErr := tx.Put(schema.MetaCopy, schema.BaseKey, value)
	return errors.Join(primaryErr, copyErr)
}

// EditAdmin changes the table Admin of the closed tree at path. edit returns the new value of a key, or nil to keep it.
func EditAdmin(path string, edit func(key string, value []byte) []byte) error {
	t, err := tree.Open(path, tree.Options{Tables: schema.Specs()})
	if err != nil {
		return fmt.Errorf("open the tree: %w", err)
	}

	err = editAdminRows(t, edit)
	return errors.Join(err, t.Close())
}

// editAdminRows calls edit for each row of the table Admin, and stores the changes in one transaction. edit returns the
// row's new value, or nil to keep it.
func editAdminRows(t *tree.Tree, edit func(key string, value []byte) []byte) error {
	changed := make(map[string][]byte)
	err := t.View(func(view *tree.View) error {
		return view.Scan(schema.Admin, nil, nil, func(key, value []byte) error {
			if edited := edit(string(key), value); edited != nil {
				changed[string(key)] = edited
			}
			return nil
		})
	})
	if err != nil {
		return err
	}
	if len(changed) == 0 {
		return nil
	}

	return t.Update(func(tx *tree.Tx) error {
		var errs []error
		for key, value := range changed {
			if err := tx.Put(schema.Admin, []byte(key), value); err != nil {
				errs = append(errs, err)
			}
		}
		return errors.Join(errs...)
	})
}
