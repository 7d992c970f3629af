package checkpoint

import (
	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

// Lookup calls use with the message that has this ID and order (see queue.OrderOf), unless it is absent or purged.
// row.Body is valid only during the call. Unlike FindIn, it needs no search, and reports corruption as an error. It
// needs no lock.
func (f *File) Lookup(queueNum uint32, order, id uint64, use func(row *queue.Row)) error {
	return f.View(func(view *tree.View) error {
		key, err := f.keyByID(view, queueNum, id)
		if err != nil {
			return err
		}
		if key == nil {
			key = schema.MessageKey(queueNum, queue.LaneReady, order, id)
		}

		value, found, err := view.Get(schema.Messages, key)
		if err != nil || !found {
			return err
		}
		row, err := schema.DecodeMessage(key, value)
		if err != nil {
			return f.corruptError("message row", err)
		}

		if purged, err := f.isPurged(view, &row); err != nil || purged {
			return err
		}
		if err := f.attachBody(view, &row); err != nil {
			return err
		}

		use(&row)
		return nil
	})
}

// isPurged reports whether row only waits to be swept.
func (f *File) isPurged(view *tree.View, row *queue.Row) (bool, error) {
	key := schema.QueueKey(row.Queue)
	value, _, err := view.Get(schema.Queues, key)
	if err != nil {
		return false, err
	}

	q, err := schema.DecodeQueue(key, value)
	if err != nil {
		return false, f.corruptError("queue row", err)
	}
	return row.Died == 0 && row.Stamp() <= q.PurgedID, nil
}
