package offline

import (
	"bytes"

	"qserver/storage/checkpoint"
	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

// salvage writes the intact rows of a corrupt tree into a new one.
type salvage struct {
	newTree  *tree.Tree
	base     schema.Base
	versions *versions
	bodies   *bodyLedger
	written  int64 // rows

	batch []tableRow
	size  int
}

type tableRow struct {
	table      int
	key, value []byte
}

// copyTree copies the usable rows of the tree at path to the new tree, and completes it.
func (s *salvage) copyTree(path string, opts tree.Options, progress Progress) error {
	_, err := tree.Check(path, opts, stepProgress(progress, "saving the tree's rows"), s.copyRow)
	if err != nil {
		return err
	}
	return s.finish()
}

// copyRow copies an intact row to the new tree, unless it is obsolete or is rebuilt from the messages. It is a callback
// for tree.Check.
func (s *salvage) copyRow(table int, key, value []byte) error {
	if table == schema.Messages {
		return s.copyMessage(key, value)
	}
	if !s.keepsRow(table, key, value) {
		return nil
	}

	// The table Format has a copy of the record format. It is read after the original, which may be lost.
	if table == schema.Format && bytes.Equal(key, schema.RecordsKey) {
		s.put(schema.Meta, schema.RecordsKey, bytes.Clone(value))
	}
	return s.copyAndFlushIfFull(table, key, value)
}

// copyMessage copies a message from the corrupt tree to the new one, and adds it to the new tree's indexes. It leaves
// the row out if the message's body is lost, or if the same message has a newer row.
func (s *salvage) copyMessage(key, value []byte) error {
	row, err := schema.DecodeMessage(key, value)
	if err != nil { // an undecodable row is copied as it is
		return s.copyAndFlushIfFull(schema.Messages, key, value)
	}

	// Keep the counters above every number in the row, even if it is left out, so that none is issued twice. NextID
	// also supplies the numbers that a message gets when it is redriven (Stamp) or moved to the back (Position).
	s.base.NextID = max(s.base.NextID, row.ID+1, row.Stamp()+1, row.Position()+1)
	s.base.NextQueue = max(s.base.NextQueue, row.Queue+1)

	// An old row of a message reappears if corruption has destroyed the marker that deleted it. Only the newest row may
	// claim the body, which marks that body to be copied too.
	if s.versions.outdated(key, &row) || !s.bodies.claimBody(&row) {
		return nil
	}

	if row.More != nil && !s.keepsBatch(row.More.Batch) {
		row.More.Batch = 0
		row.More = queue.KeptFields(row.More)
		value = schema.AppendMessage(nil, &row)
	}

	// Index the message by its due and expiry times, by its job key, and by the group that it blocks, if any.
	s.rebuildTimeRows(key, &row)
	s.rebuildJobKeyRow(&row)
	s.rebuildHold(key, &row)

	// A ready message that was stored under the wrong group or priority gets a new key. All others keep theirs.
	return s.copyAndFlushIfFull(schema.Messages, correctKey(key, &row), value)
}

// keepsRow reports whether a row of a table other than Messages is copied.
func (s *salvage) keepsRow(table int, key, value []byte) bool {
	switch table {
	case schema.Bodies:
		return s.bodies.keepsBody(key, value)
	case schema.Admin:
		if !schema.IsBatch(key) {
			return true
		}
		stored, err := decodeBatchRow(key, value)
		return err == nil && s.keepsBatch(stored.ID)
	case schema.IDs:
		return false // the next start makes them from the messages that are left
	case schema.Times, schema.Keys, schema.Holds:
		return false // copyMessage rebuilds them from the messages
	case schema.Meta:
		return !bytes.Equal(key, schema.IDsKey) // that row says that the table IDs is complete
	default:
		return true
	}
}

// rebuildTimeRows adds a message to the table Times, the index of due and expiry times. The table is rebuilt
// instead of copied, because a message may have lost its rows there, or have reappeared without them.
func (s *salvage) rebuildTimeRows(key []byte, row *queue.Row) {
	lane := schema.LaneOf(key)
	for _, event := range schema.TimeKeys(row) {
		// A delayed message can still come due or expire. A ready one can only expire, and a dead one does neither.
		isExpiryOfReady := lane == queue.LaneReady && event.Kind == queue.TimeExpire
		if lane == queue.LaneDelayed || isExpiryOfReady {
			s.put(schema.Times, schema.TimeKey(event), schema.AppendTime(nil, row))
		}
	}
}

// copyAndFlushIfFull adds a copy of a row to the batch, and writes the batch once it is full.
func (s *salvage) copyAndFlushIfFull(table int, key, value []byte) error {
	s.put(table, bytes.Clone(key), bytes.Clone(value))
	if s.size < checkpoint.BatchBytes {
		return nil
	}
	return s.flush()
}

// put adds a row to the batch that flush writes. It does not copy key and value.
func (s *salvage) put(table int, key, value []byte) {
	s.batch = append(s.batch, tableRow{table: table, key: key, value: value})
	s.size += len(key) + len(value)
}

// flush writes the collected rows to the new tree in one transaction, and then merges the tree's sorted runs.
func (s *salvage) flush() error {
	err := s.newTree.Update(s.putBatch)
	s.written += int64(len(s.batch))
	s.batch = nil
	s.size = 0
	if err != nil {
		return err
	}

	return s.mergeRuns()
}

// putBatch adds the collected rows to tx.
func (s *salvage) putBatch(tx *tree.Tx) error {
	if err := tx.Pack(); err != nil { // stores small rows in sorted runs
		return err
	}

	for _, row := range s.batch {
		if err := tx.Put(row.table, row.key, row.value); err != nil {
			return err
		}
	}
	return nil
}

// mergeRuns merges the new tree's sorted runs until no such work is left.
func (s *salvage) mergeRuns() error {
	for {
		more, err := s.newTree.Merge(checkpoint.BatchBytes)
		if err != nil {
			return err
		}
		if !more {
			return nil
		}
	}
}

// finish writes the last rows, and notes that the next start has to count the messages.
func (s *salvage) finish() error {
	meta := schema.AppendBase(nil, &s.base)
	s.put(schema.Meta, schema.BaseKey, meta)
	s.put(schema.MetaCopy, schema.BaseKey, meta)
	s.put(schema.Meta, schema.RecountKey, nil)
	return s.flush()
}
