package checkpoint

import (
	"qserver/internal/bulk"
	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

// skipOverhead is what a skipped row is charged to a byte budget, in addition to its size.
const skipOverhead = 128

// WindowRange selects messages without a group from the ready lane of a queue.
type WindowRange struct {
	Queue, Pri uint32
	ID         uint64 // with Pri, the first key
	PurgedID   uint64 // messages up to this stamp are skipped

	Rows      int   // maximum number of messages
	Bytes     int64 // approximate limit on the bodies and fields returned
	SkipBytes int64 // approximate limit on the deleted and purged rows skipped
}

// Window is the result of ReadWindow.
type Window struct {
	Rows     []queue.Row
	Complete bool       // the read reached the end of the ungrouped messages
	Skipped  *queue.Row // if SkipBytes ran out before the first message: Pri, ID and position of the last row skipped
}

// ReadWindow reads the next page of a queue's ready messages that have no message group, with their bodies, in delivery
// order and within the limits of r. It skips purged and corrupt ones.
func (f *File) ReadWindow(r WindowRange) (Window, error) {
	window := Window{Rows: make([]queue.Row, 0, r.Rows), Complete: true}

	// skipRow charges a deleted or purged row to r.SkipBytes, so that a long run of them cannot stall the read.
	skipRow := func(key []byte, size int) error {
		r.SkipBytes -= int64(skipOverhead + size)
		if r.SkipBytes > 0 {
			return nil
		}

		// The budget for skipped rows is spent. If no message was found, report this row's place, so that the next read
		// can continue behind it.
		row, err := schema.DecodeMessage(key, schema.NoMessage)
		if err != nil {
			return f.corruptError("message row", err)
		}
		window.Complete = false
		if len(window.Rows) == 0 {
			pri, _, _ := schema.DecodeMessageKey(key)
			window.Skipped = &queue.Row{Pri: uint32(pri), ID: row.ID, More: row.More}
		}
		return tree.ErrStop
	}

	var view *tree.View
	collectRow := func(key, value []byte) error {
		if len(window.Rows) == r.Rows || r.Bytes <= 0 {
			window.Complete = false
			return tree.ErrStop
		}

		row, err := schema.DecodeMessage(key, value)
		if err != nil {
			return f.corruptError("message row", err)
		}
		if row.Stamp() <= r.PurgedID {
			return skipRow(key, len(value))
		}

		if err := f.attachBody(view, &row); err != nil {
			return f.skipCorrupt(err)
		}
		copied := r.copyAndCharge(row)
		window.Rows = append(window.Rows, copied)
		return nil
	}

	from := schema.MessageKey(r.Queue, queue.LaneReady, uint64(r.Pri), r.ID)
	to := groupStart(r.Queue, queue.FirstGroupHash) // grouped messages sort after all others
	err := f.View(func(v *tree.View) error {
		view = v
		return v.ScanWithDeleted(schema.Messages, from, to, collectRow, skipRow, f.logCorrupt)
	})
	return window, err
}

// copyAndCharge returns row with a copy of its body, and subtracts the size of its body and fields from r.Bytes.
func (r *WindowRange) copyAndCharge(row queue.Row) queue.Row {
	r.Bytes -= int64(len(row.Body)) + row.More.Bytes()
	row.Body = bulk.Append(bulk.Make(len(row.Body))[:0], row.Body)
	return row
}
