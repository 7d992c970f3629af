package checkpoint

import (
	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

// Lookup finds messages of a queue by their ID and order (see queue.OrderOf), whatever their state. Unlike Find, it
// needs no search. It calls use with each one's index in wanted, unless the message is absent, purged or corrupt.
// row.Body is valid only during the call. It stops at the first error of use, and needs no lock.
func (f *File) Lookup(queueNum uint32, wanted []SortKey, use func(i int, row *queue.Row) error) error {
	defer f.DropPages()

	return f.View(func(view *tree.View) error {
		key := schema.QueueKey(queueNum)
		value, found, err := view.Get(schema.Queues, key)
		if err != nil || !found {
			return err
		}
		q, err := schema.DecodeQueue(key, value)
		if err != nil {
			return f.corruptError("queue row", err)
		}

		for i, sortKey := range wanted {
			row, found, err := f.lookupOne(view, &q, sortKey)
			if err := f.ignoreCorruption(err); err != nil {
				return err
			}
			if !found {
				continue
			}

			if err := use(i, &row); err != nil {
				return err
			}
		}
		return nil
	})
}

// lookupOne reads a message with its body. found is false if it is absent or purged, and after an error.
func (f *File) lookupOne(view *tree.View, q *schema.Queue, sortKey SortKey) (row queue.Row, found bool, err error) {
	key, err := f.keyByID(view, q.Num, sortKey.ID)
	if err != nil {
		return row, false, err
	}
	if key == nil {
		key = schema.MessageKey(q.Num, queue.LaneReady, sortKey.Order, sortKey.ID)
	}

	value, found, err := view.Get(schema.Messages, key)
	if err != nil || !found {
		return row, false, err
	}
	if row, err = schema.DecodeMessage(key, value); err != nil {
		return row, false, f.corruptError("message row", err)
	}
	if row.Died == 0 && row.Stamp() <= q.PurgedID {
		return row, false, nil
	}

	err = f.attachBody(view, &row)
	return row, err == nil, err
}
