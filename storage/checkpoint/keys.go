package checkpoint

import (
	"math"

	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

// putJobKey adds a message to the table Keys, the index by job key, unless it has no job key or is a dead letter.
func (b *batch) putJobKey(row *queue.Row) {
	if !schema.HasKeyRow(row) {
		return
	}

	indexKey := b.jobKeyIndexKey(row)
	slab := schema.AppendKeyValue(b.reserveSmallSlab(), row)
	b.put(schema.Keys, indexKey, b.takeAppended(slab))
	b.keyFilter.add(indexKey)
}

// deleteJobKey removes a message from the table Keys, the index by job key, if it has an entry there.
func (b *batch) deleteJobKey(row *queue.Row) {
	if schema.HasKeyRow(row) {
		b.del(schema.Keys, b.jobKeyIndexKey(row))
	}
}

// deleteStaleJobKey deletes the job key of a message that is removed, buried or moved to another queue.
func (b *batch) deleteStaleJobKey(row *changedRow) {
	buried := row.Died != 0
	moved := row.Queue != row.old.Queue
	if row.removed || buried || moved {
		b.deleteJobKey(&row.old)
	}
}

// jobKeyIndexKey encodes the key of a message's entry in the table Keys. The message must have a job key.
func (b *batch) jobKeyIndexKey(row *queue.Row) []byte {
	slab := schema.AppendKeyRow(b.reserveSmallSlab(), row.Queue, row.More.Key, row.ID)
	return b.takeAppended(slab)
}

// keyPageRows is how many rows one call of ReadKey looks at.
const keyPageRows = 64

// ReadKey returns a page of a queue's messages that have jobKey, in descending order of ID. It starts at fromID, or at
// the newest message if that is 0. It needs no lock, but may block on the disk. Corrupt rows are logged and left out,
// because a repeated job is better than a lost one.
func (f *File) ReadKey(queueNum uint32, jobKey string, fromID uint64) (*queue.KeyPage, error) {
	if fromID == 0 {
		fromID = math.MaxUint64
	}

	page := new(queue.KeyPage)
	examined := 0

	// The table Keys is an index with one entry per message, sorted by queue, hash of the job key, and descending ID.
	newest := schema.AppendKeyRow(nil, queueNum, jobKey, fromID)
	oldest := schema.AppendKeyRow(nil, queueNum, jobKey, 0)

	defer f.dropPagesLater() // keeps the memory-mapped file from filling resident memory
	err := f.View(func(view *tree.View) error {
		return view.ScanIntact(schema.Keys, newest, oldest, func(entryKey, entryValue []byte) error {
			_, id, groupAndPriority, err := schema.DecodeKeyRow(entryKey, entryValue)
			if err != nil {
				return f.ignoreCorruption(f.corruptError("job key row", err))
			}

			examined++
			if examined > keyPageRows {
				page.Next = id
				return tree.ErrStop
			}

			row, found, err := f.keyedMessage(view, queueNum, id, groupAndPriority)
			if err != nil {
				return f.ignoreCorruption(err)
			}

			// Two job keys may have the same hash, so check the message itself.
			if found && holdsJobKey(&row.Row, jobKey) {
				page.Rows = append(page.Rows, row)
			}
			return nil
		}, f.logCorrupt)
	})
	return page, err
}

// holdsJobKey reports whether a message has jobKey and is not a dead letter.
func holdsJobKey(row *queue.Row, jobKey string) bool {
	return schema.HasKeyRow(row) && row.More.Key == jobKey
}

// keyedMessage reads the message that a row of the table Keys refers to, without its body.
func (f *File) keyedMessage(
	view *tree.View, queueNum uint32, id, groupAndPriority uint64,
) (row queue.KeyRow, found bool, err error) {
	// Try the key of an ordinary ready message first.
	key := schema.AppendReadyKey(nil, queueNum, groupAndPriority, noPosition, id)
	value, found, err := view.Get(schema.Messages, key)
	if err = f.ignoreCorruption(err); err != nil {
		return row, false, err
	}

	// Any other message is in the ID index.
	if !found {
		key, err = f.keyByID(view, queueNum, id)
		if err != nil || key == nil {
			return row, false, err
		}

		value, found, err = view.Get(schema.Messages, key)
		if err != nil || !found {
			return row, false, err
		}
	}

	if row.Row, err = schema.DecodeMessage(key, value); err != nil {
		return row, false, f.corruptError("message row", err)
	}

	row.Lane = schema.LaneOf(key)
	row.Body = nil
	return row, true, nil
}
