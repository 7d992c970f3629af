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
	format   int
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
	switch table {
	case schema.Messages:
		row, err := schema.DecodeMessage(key, value)
		if err != nil {
			break // copy it as it is
		}
		if !s.keepMessage(key, &row) { // it is an outdated version, or its body is lost
			return nil
		}
		key = correctKey(key, &row)
	case schema.Bodies:
		if !s.bodies.keepsBody(key, value) {
			return nil
		}
	case schema.Times:
		if s.rebuildsTimes() {
			return nil
		}
	case schema.IDs:
		return nil // the next start makes them from the messages that are left
	case schema.Keys, schema.Holds:
		return nil // keepMessage rebuilds them from the messages
	case schema.Meta:
		if bytes.Equal(key, schema.IDsKey) {
			return nil // it says that the table IDs is complete
		}
		if bytes.Equal(key, schema.RecordsKey) {
			s.format, _ = schema.DecodeRecords(value) // the first pass has decoded it
		}
	case schema.Format:
		if bytes.Equal(key, schema.RecordsKey) {
			s.put(schema.Meta, schema.RecordsKey, bytes.Clone(value)) // in case the original is lost
		}
	}

	s.put(table, bytes.Clone(key), bytes.Clone(value))
	if s.size < checkpoint.BatchBytes {
		return nil
	}
	return s.flush()
}

// rebuildsTimes reports whether the table Times is rebuilt from the messages instead of copied. A message may have lost
// its rows there, or have reappeared without them. Those rows tell the server when it expires, and earlier releases
// also when it is due. Before format 3, the tree has no sorted runs, and rebuilding would write a page per row.
func (s *salvage) rebuildsTimes() bool { return s.format >= queue.Format3 }

// keepMessage reports whether a row of the table Messages is kept, and adds what depends on it.
func (s *salvage) keepMessage(key []byte, row *queue.Row) bool {
	s.base.NextID = max(s.base.NextID, row.ID+1, row.Stamp()+1, row.Position()+1)
	s.base.NextQueue = max(s.base.NextQueue, row.Queue+1)
	if s.versions.outdated(key, row) || !s.bodies.keepMessage(row) {
		return false
	}
	lane := schema.LaneOf(key)
	for _, k := range schema.TimeKeys(row) {
		pending := lane == queue.LaneDelayed || (lane == queue.LaneReady && k.Kind == queue.TimeExpire)
		if s.rebuildsTimes() && pending {
			s.put(schema.Times, schema.TimeKey(k), schema.AppendTime(nil, row))
		}
	}
	s.rebuildKey(row)
	s.rebuildHold(key, row)
	return true
}

func (s *salvage) put(table int, key, value []byte) {
	s.batch = append(s.batch, tableRow{table, key, value})
	s.size += len(key) + len(value)
}

// flush writes the collected rows to the new tree in one transaction, and then merges the tree's sorted runs.
func (s *salvage) flush() error {
	err := s.newTree.Update(s.putBatch)
	s.written += int64(len(s.batch))
	s.batch, s.size = nil, 0
	if err != nil {
		return err
	}
	return s.mergeRuns()
}

// putBatch adds the collected rows to tx.
func (s *salvage) putBatch(tx *tree.Tx) error {
	// Store small rows in sorted runs only from format 3 on, because older releases cannot read those.
	if s.format >= queue.Format3 {
		if err := tx.Pack(); err != nil {
			return err
		}
	}

	for _, w := range s.batch {
		if err := tx.Put(w.table, w.key, w.value); err != nil {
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
