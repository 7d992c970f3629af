package checkpoint

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"slices"

	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

// idChunkRows is how many messages IndexIDs sorts at once, in 32 MiB. Each such chunk may rewrite the whole table.
const idChunkRows = 1 << 20

// idRow is a row of the table IDs.
type idRow struct {
	id, order, position uint64
	queue               uint32
	lane                queue.TreeLane
}

// IndexIDs builds the table IDs, which finds a message's row by its ID, unless that table is complete. It is incomplete
// after a repair, and in a tree from an older release. If IndexIDs is interrupted, the next call starts over. progress
// is called after each batch of rows, with the number of messages so far. Call it during recovery, before f is shared.
func (f *File) IndexIDs(progress func(done int64)) error {
	complete, err := f.hasCompleteIDIndex()
	if err != nil {
		return err
	}
	if complete {
		return nil
	}

	var rows []idRow
	var indexed int64
	from := []byte{} // the first key of the next chunk, or nil after the last chunk
	for from != nil {
		rows, from, err = f.readSortedIDRows(rows[:0], from)
		if err != nil {
			return err
		}

		indexed, err = f.writeIDChunk(rows, indexed, progress)
		if err != nil {
			return err
		}
	}

	// Mark the table as complete.
	return f.Update(func(tx *tree.Tx) error { return tx.Put(schema.Meta, schema.IDsKey, nil) })
}

// hasCompleteIDIndex reports whether the table IDs is marked as complete.
func (f *File) hasCompleteIDIndex() (complete bool, err error) {
	err = f.View(func(view *tree.View) (err error) {
		_, complete, err = view.Get(schema.Meta, schema.IDsKey)
		return err
	})
	return complete, err
}

// writeIDChunk writes rows in as many transactions as it takes, and returns indexed plus the number written.
func (f *File) writeIDChunk(rows []idRow, indexed int64, progress func(done int64)) (int64, error) {
	for len(rows) > 0 {
		written, err := f.putIDRows(rows)
		if err != nil {
			return indexed, err
		}

		rows = rows[written:]
		indexed += int64(written)

		writtenBytes := written * writeOverhead // an estimate
		f.advanceMerges(writtenBytes)           // compacts the tree, or reads would slow down
		f.DropPages()                           // keeps the resident memory small
		progress(indexed)
	}
	return indexed, nil
}

// readSortedIDRows fills the empty slice rows with a large chunk of messages, starting at the key from, and sorts them
// from lane order into that of the table IDs. next is where the following chunk begins, or nil at the end.
func (f *File) readSortedIDRows(rows []idRow, from []byte) (_ []idRow, next []byte, err error) {
	for from != nil && len(rows) < idChunkRows {
		if rows, from, err = f.appendIDRows(rows, from); err != nil {
			return nil, nil, err
		}
	}

	slices.SortFunc(rows, func(a, b idRow) int {
		if a.queue != b.queue {
			return cmp.Compare(a.queue, b.queue)
		}
		return cmp.Compare(a.id, b.id)
	})
	return rows, from, nil
}

// appendIDRows scans some messages, starting at the key from, and appends an entry for each that belongs in the index
// by ID: those that are delayed, dead, or were sent to the back of their queue. next is where the following call
// begins, or nil at the end.
//
// An entry holds the parts of the message's key (see schema.DecodeMessage).
func (f *File) appendIDRows(rows []idRow, from []byte) (_ []idRow, next []byte, err error) {
	bytesRead := 0
	err = f.View(func(view *tree.View) error {
		return view.ScanIntact(schema.Messages, from, nil, func(key, value []byte) error {
			queueNum := binary.BigEndian.Uint32(key)
			order, id, err := schema.DecodeMessageKey(key)
			if err != nil {
				return f.corruptError("message row", err)
			}

			// Before format 4, no ready message needs an entry. Stop, and let the next call resume at the first key of
			// this queue's delayed messages.
			lane := schema.LaneOf(key) // ready, delayed or dead, stored in that sequence
			if lane == queue.LaneReady && f.format < queue.Format4 {
				next = laneStart(queueNum, queue.LaneDelayed)
				return tree.ErrStop
			}

			// Also stop once the chunk is full, or this transaction has read enough.
			if len(rows) == idChunkRows || bytesRead >= BatchBytes {
				next = bytes.Clone(key)
				return tree.ErrStop
			}

			bytesRead += len(value)
			if schema.NeedsIDRow(key) {
				position := schema.PlaceInOrder(key) // the ID, unless the message was sent to the back
				rows = append(rows, idRow{queue: queueNum, lane: lane, order: order, position: position, id: id})
			}
			return nil
		}, f.logCorrupt)
	})

	if bytesRead >= BatchBytes {
		f.DropPages() // keeps the resident memory small
	}
	return rows, next, err
}

// putIDRows writes as many rows to the ID index as fit in one transaction, and returns their number.
func (f *File) putIDRows(rows []idRow) (written int, err error) {
	const pageLimit = maxDirtyPages / 3
	rowLimit := min(len(rows), maxBatchRows)

	err = f.Update(func(tx *tree.Tx) error {
		for written < rowLimit && tx.DirtyPages() < pageLimit {
			row := rows[written]
			written++

			value := schema.AppendID(nil, row.messageKey())
			if err := tx.Put(schema.IDs, schema.IDKey(row.queue, row.id), value); err != nil {
				return err
			}
		}
		return nil
	})
	return written, err
}

// messageKey returns the key in the table Messages that r refers to.
func (r idRow) messageKey() []byte {
	if r.lane == queue.LaneReady {
		return schema.AppendReadyKey(nil, r.queue, r.order, r.position, r.id)
	}
	return schema.MessageKey(r.queue, r.lane, r.order, r.id)
}
