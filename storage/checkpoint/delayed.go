package checkpoint

import (
	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

// DelayedRange selects messages from the delayed lane of a queue.
type DelayedRange struct {
	Queue    uint32
	From     queue.TimeKey
	Horizon  int64  // the latest due time, Unix ms
	PurgedID uint64 // messages up to this stamp are skipped

	Rows      int   // maximum number of messages
	Bytes     int64 // approximate limit on the fields and bodies returned
	ReadBytes int64 // approximate limit on all rows read, including deleted and purged ones
	Bodies    bool  // keep small bodies, which saves a lookup for each delivery
}

// ReadDelayed reads a page of a queue's delayed messages in due order, within the limits of query. It skips purged and
// corrupt ones. next is where the following page begins, or queue.TimesEnd if there is none.
func (f *File) ReadDelayed(query DelayedRange) (rows []queue.Row, next queue.TimeKey, err error) {
	page := delayedPage{file: f, limits: query, next: queue.TimesEnd}

	from := schema.MessageKey(query.Queue, queue.LaneDelayed, uint64(query.From.At), query.From.ID)
	to := laneEnd(query.Queue, queue.LaneDelayed)
	err = f.View(func(view *tree.View) error {
		return view.ScanWithDeleted(schema.Messages, from, to, page.collectRow, page.spendBudgetOrEndPage, f.logCorrupt)
	})
	return page.rows, page.next, err
}

// delayedPage is the state of one ReadDelayed.
type delayedPage struct {
	file   *File
	limits DelayedRange // Bytes and ReadBytes count down
	rows   []queue.Row
	next   queue.TimeKey
}

// spendBudgetOrEndPage deducts a live or deleted row from the bytes that the scan may still read. If the page is full
// or the row is due too late, it instead sets p.next to that row and returns tree.ErrStop.
func (p *delayedPage) spendBudgetOrEndPage(key []byte, size int) error {
	due, id, err := schema.DecodeMessageKey(key)
	if err != nil {
		return p.file.corruptError("message row", err)
	}

	outOfBytes := p.limits.Bytes <= 0 || p.limits.ReadBytes <= 0
	pageFull := len(p.rows) == p.limits.Rows || outOfBytes
	dueTooLate := int64(due) > p.limits.Horizon
	if pageFull || dueTooLate {
		p.next = queue.TimeKey{At: int64(due), ID: id}
		return tree.ErrStop
	}

	p.limits.ReadBytes -= int64(rowScanOverhead + size)
	return nil
}

// collectRow adds a stored delayed message to the page, unless it is purged or the page ends before it.
func (p *delayedPage) collectRow(key, value []byte) error {
	// Check all the page's limits, and stop the scan at any of them. Even a purged row counts as read.
	if err := p.spendBudgetOrEndPage(key, len(value)); err != nil {
		return err
	}

	row, err := schema.DecodeMessage(key, value)
	if err != nil {
		return p.file.corruptError("message row", err)
	}
	if isPurged(&row, p.limits.PurgedID) {
		return nil
	}

	if p.includesBodyOf(&row) {
		row.Body = append([]byte{}, row.Body...) // a copy, which is not nil even if the body is empty
	} else {
		row.Body = nil
	}

	// Reduce the bytes that the page may still return, which the next row's check will see.
	p.limits.Bytes -= int64(len(row.Body)) + optionalFieldsSize(row.More)
	p.rows = append(p.rows, row)
	return nil
}

// includesBodyOf reports whether the page returns row with its body. Bodies must be requested, and this one must be
// small and not stored in a separate table.
func (p *delayedPage) includesBodyOf(row *queue.Row) bool {
	smallAndInline := !row.Apart && len(row.Body) < smallBody
	return p.limits.Bodies && smallAndInline
}
