package checkpoint

import (
	"math"

	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

// MaxLaneMoves is a number of rows to move to another lane in one batch.
//
// Deprecated: Write splits the moves into batches itself.
const MaxLaneMoves = 50_000

// Times reads up to maxRows due and expiry times, from the key from up to horizon (Unix ms). next is where the
// following read begins, and more reports that further rows up to horizon remain.
//
// Deprecated: use Expiries and ReadDelayed.
func (f *File) Times(
	from queue.TimeKey, horizon int64, maxRows int,
) (rows []queue.TimeRow, next queue.TimeKey, more bool, err error) {
	var bodyBudget int64 // 0 leaves out all bodies
	return f.TimesAndBodies(from, horizon, maxRows, &bodyBudget)
}

// TimesAndBodies reads due and expiry times like Times, and also the small bodies of due messages, which saves a lookup
// for each delivery. It subtracts their sizes from budget and does not exceed it.
//
// Deprecated: use Expiries and ReadDelayed.
func (f *File) TimesAndBodies(
	from queue.TimeKey, horizon int64, maxRows int, budget *int64,
) (rows []queue.TimeRow, next queue.TimeKey, more bool, err error) {
	const unlimitedFieldBytes = math.MaxInt64
	return f.ReadTimes(from, horizon, maxRows, unlimitedFieldBytes, budget)
}

// ReadTimes reads up to maxRows due and expiry times, from the key start up to horizon (Unix ms). next is where the
// following read begins, and more reports that further rows up to horizon remain.
//
// Each due time comes with its message. Small bodies are included while they fit into *bodyBudget, from which their
// sizes are subtracted. The read stops early after about maxFieldBytes of optional fields, such as errors and traces.
//
// Deprecated: use Expiries and ReadDelayed.
func (f *File) ReadTimes(
	start queue.TimeKey, horizon int64, maxRows int, maxFieldBytes int64, bodyBudget *int64,
) (rows []queue.TimeRow, next queue.TimeKey, more bool, err error) {
	completeRows := 0
	fieldBytesLeft := maxFieldBytes
	err = f.View(func(view *tree.View) (err error) {
		rows, next, more, err = f.scanTimes(view, start, horizon, maxRows)
		if err != nil {
			return err
		}

		completeRows, fieldBytesLeft, err = f.attachMessages(view, rows, maxFieldBytes, bodyBudget)
		return err
	})

	// If maxFieldBytes ran out before every row had its message, leave the remaining rows to the next read.
	remaining := rows[completeRows:] // valid after an error too
	if fieldBytesLeft < 0 && len(remaining) > 0 {
		rows = rows[:completeRows]
		next = remaining[0].TimeKey
		more = true
	}
	return rows, next, more, err
}

// attachMessages loads the delayed message of each timer that ends a delay, and returns how many timers it has handled.
// It stops after an error, or once the messages' optional fields exceed maxFieldBytes.
//
// Small bodies are included while they fit into *bodyBudget, from which their sizes are subtracted.
func (f *File) attachMessages(
	view *tree.View, timers []queue.TimeRow, maxFieldBytes int64, bodyBudget *int64,
) (handled int, fieldBytesLeft int64, err error) {
	fieldBytesLeft = maxFieldBytes
	for handled < len(timers) && fieldBytesLeft >= 0 {
		timer := &timers[handled]
		handled++
		if timer.Kind != queue.TimeDue {
			continue
		}

		readErr := readDelayed(view, timer, bodyBudget) // sets timer.Row if the message exists
		if timer.Row != nil {
			fieldBytesLeft -= optionalFieldsSize(timer.Row.More)
		}
		if err := f.ignoreCorruption(readErr); err != nil {
			return handled, fieldBytesLeft, err
		}
	}

	return handled, fieldBytesLeft, nil
}

// readDelayed sets timer.Row to the timer's delayed message if it exists, even if it can be decoded only in part. The
// body is included if it is small, inline and fits into *bodyBudget, from which its size is then subtracted.
func readDelayed(view *tree.View, timer *queue.TimeRow, bodyBudget *int64) error {
	key := schema.MessageKey(timer.Queue, queue.LaneDelayed, uint64(timer.At), timer.ID)
	value, found, err := view.Get(schema.Messages, key)
	if err != nil || !found {
		return err
	}

	row, decodeErr := schema.DecodeMessage(key, value)
	size := int64(len(row.Body))
	keepBody := size < min(smallBody, *bodyBudget) && !hasBodyRow(&row)
	if keepBody {
		row.Body = append([]byte{}, row.Body...)
		*bodyBudget -= size
	} else {
		row.Body = nil
	}

	timer.Row = &row
	return decodeErr
}

// Body reads the body of a message that has no group. See BodyAt for the details.
//
// Deprecated: use BodyAt.
func (f *File) Body(queueNum, priority uint32, id uint64, dues ...int64) (body []byte, err error) {
	return f.BodyAt(queueNum, uint64(priority), id, dues...)
}

// Window reads a queue's ready messages, starting at the given priority and ID. Unlike ReadWindow, it always includes
// purged messages, and skips any number of deleted ones.
//
// Deprecated: use ReadWindow.
func (f *File) Window(
	queueNum, priority uint32, id uint64, maxRows int, maxBytes int64,
) (rows []queue.Row, complete bool, err error) {
	window, err := f.ReadWindow(WindowRange{
		Queue:     queueNum,
		Pri:       priority,
		ID:        id,
		Rows:      maxRows,
		Bytes:     maxBytes,
		SkipBytes: math.MaxInt64,
	})
	return window.Rows, window.Complete, err
}
