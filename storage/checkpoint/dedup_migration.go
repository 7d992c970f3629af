package checkpoint

import (
	"bytes"

	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

// MigrateDedup converts the dedup IDs of formats 1 and 2, which are in the table Dedup, to hashes in DedupHashes. Each
// batch moves in one transaction, so a crash leaves every ID in one of the two tables, and the next call continues.
// progress is called after each batch. Call it during recovery, after Replay and before Restore.
func (f *File) MigrateDedup(progress func(done, total int64)) error {
	total, err := f.countOldDedup()
	if err != nil || total == 0 {
		return err
	}

	f.log.Info("migrating dedup IDs", "count", total)
	for done := int64(0); ; {
		oldKeys, newRows, err := f.readOldDedup()
		if err != nil {
			return err
		}
		if len(oldKeys) == 0 {
			f.log.Info("dedup IDs migrated")
			return nil
		}

		if err := f.replaceOldDedup(oldKeys, newRows); err != nil {
			return err
		}

		f.advanceMerges(len(newRows) * dedupRowBytes) // so that the sorted runs of many batches do not pile up
		f.DropPages()                                 // keeps the resident memory small
		done += int64(len(oldKeys))
		progress(done, int64(total))
	}
}

// countOldDedup returns the number of rows in the table Dedup.
func (f *File) countOldDedup() (total uint64, err error) {
	err = f.View(func(view *tree.View) (err error) {
		total, err = view.Count(schema.Dedup, nil)
		return err
	})
	return total, err
}

// readOldDedup returns the first keys of the table Dedup, and the rows that replace them.
func (f *File) readOldDedup() (oldKeys [][]byte, newRows []schema.DedupHashRow, err error) {
	err = f.View(func(view *tree.View) (err error) {
		if oldKeys, err = firstDedupKeys(view, BatchBytes/4); err != nil {
			return err
		}

		newRows, err = f.convertDedup(view, oldKeys, f.clock.ExpiredUpTo())
		return err
	})
	return oldKeys, newRows, err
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

// dropRenewedDedup removes from rows, in place, the IDs that were renewed. These already have a row in DedupHashes,
// whose later end must not be overwritten.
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
