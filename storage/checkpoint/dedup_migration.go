package checkpoint

import (
	"bytes"

	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

// MigrateDedup upgrades a batch of dedup IDs to data format 3, and returns how many are left. Formats 1 and 2 keep the
// IDs in the table Dedup, and format 3 keeps their hashes in DedupHashes. The batch moves in one transaction, so a
// crash leaves every ID in one of the two tables.
//
// now is in Unix ms. The tree must be in format 3, and the caller must hold the writer lock (see File).
func (f *File) MigrateDedup(now int64) (left uint64, err error) {
	oldKeys, newRows, total, err := f.readOldDedup(now)
	if err != nil {
		return 0, err
	}
	if len(oldKeys) == 0 {
		return 0, nil
	}

	if err := f.replaceOldDedup(oldKeys, newRows); err != nil {
		return 0, err
	}

	// Compact as a checkpoint would, so that the sorted runs from many batches do not pile up.
	f.advanceMerges(len(newRows) * dedupRowBytes)

	left = total - uint64(len(oldKeys))
	f.log.Info("migrating dedup IDs to data format 3", "migrated", len(oldKeys), "remaining", left)
	return left, nil
}

// readOldDedup returns the first keys of the table Dedup, the rows that replace them, and the table's number of rows.
func (f *File) readOldDedup(now int64) (oldKeys [][]byte, newRows []schema.DedupHashRow, total uint64, err error) {
	err = f.View(func(view *tree.View) (err error) {
		if total, err = view.Count(schema.Dedup, nil); err != nil {
			return err
		}
		if total == 0 {
			return nil
		}

		if oldKeys, err = firstDedupKeys(view, f.maxBytes/4); err != nil {
			return err
		}

		newRows, err = f.convertDedup(view, oldKeys, now)
		return err
	})
	return oldKeys, newRows, total, err
}

// replaceOldDedup deletes oldKeys from the table Dedup and writes newRows, in one transaction.
func (f *File) replaceOldDedup(oldKeys [][]byte, newRows []schema.DedupHashRow) error {
	return f.Update(func(tx *tree.Tx) error {
		// Pack makes the tree store the new rows in sorted runs, which f.advanceMerges later combines.
		if err := tx.Pack(); err != nil {
			return err
		}

		for _, key := range oldKeys {
			if err := tx.Discard(schema.Dedup, key); err != nil {
				return err
			}
		}

		return f.putDedup(tx, newRows)
	})
}

// firstDedupKeys returns as many keys of the table Dedup as can be deleted with about maxBytes of writes.
func firstDedupKeys(view *tree.View, maxBytes int64) (keys [][]byte, err error) {
	bytesLeft := maxBytes
	err = view.Scan(schema.Dedup, nil, nil, func(key, _ []byte) error {
		keys = append(keys, bytes.Clone(key))

		bytesLeft -= int64(writeOverhead + len(key))
		if bytesLeft <= 0 {
			return tree.ErrStop
		}
		return nil
	})
	return keys, err
}

// convertDedup converts keys of the old table Dedup into rows for the table DedupHashes, sorted by hash. It omits the
// IDs that have expired by now (Unix ms), have been renewed, or whose queue no longer exists.
func (f *File) convertDedup(view *tree.View, keys [][]byte, now int64) ([]schema.DedupHashRow, error) {
	var rows []schema.DedupHashRow
	queueNames := make(map[uint32]string)
	for _, key := range keys {
		until, queueNum, id, err := schema.DecodeDedupKey(key)
		if err != nil {
			return nil, err
		}

		if _, known := queueNames[queueNum]; !known {
			if queueNames[queueNum], err = queueName(view, queueNum); err != nil {
				return nil, err
			}
		}

		name := queueNames[queueNum]
		queueExists := name != ""
		if queueExists && until > now {
			rows = append(rows, schema.DedupHashRow{Hash: queue.HashDedup(name, id), Until: until})
		}
	}

	return f.dropRenewedDedup(view, sortDedup(rows))
}

// dropRenewedDedup removes from rows, in place, the IDs that were renewed in format 3. These already have a row in
// DedupHashes, whose later end must not be overwritten.
func (f *File) dropRenewedDedup(view *tree.View, rows []schema.DedupHashRow) ([]schema.DedupHashRow, error) {
	latest := rows[:0]
	for _, row := range rows {
		storedUntil, err := f.dedupUntil(view, row.Hash)
		if err = f.ignoreCorruption(err); err != nil {
			return nil, err
		}

		if row.Until > storedUntil {
			latest = append(latest, row)
		}
	}

	return latest, nil
}

// queueName looks up a queue's name by its number. It returns "" if the queue has been deleted (forgotten).
func queueName(view *tree.View, queueNum uint32) (string, error) {
	key := schema.QueueKey(queueNum)
	value, found, err := view.Get(schema.Queues, key)
	if !found {
		return "", err
	}

	q, err := schema.DecodeQueue(key, value)
	if q.Forgotten {
		return "", err
	}
	return q.Name, err
}
