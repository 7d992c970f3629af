package checkpoint

import (
	"fmt"
	"time"

	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

// ReadGroups reads ready messages of message groups into read.Groups: from the groups in a range of hashes if
// read.Sweep is set, and otherwise from those already listed. r gives the queue and the limits; its Pri and ID are not
// used. If a limit ends the read early, ReadGroups lowers read.To (in a sweep) or truncates read.Groups to the groups
// that it has read. The caller must not hold a lock that the callback read.Removed takes: in package storage, that is
// the index lock.
func (f *File) ReadGroups(r WindowRange, read *queue.GroupRead) error {
	return f.View(func(v *tree.View) error {
		g := groupReader{f: f, v: v, left: r, read: read, began: time.Now()}
		if read.Sweep {
			return g.sweep()
		}
		return g.refill()
	})
}

// groupReader is the state of one ReadGroups call. It always makes progress on its first group, whatever the
// limits.
type groupReader struct {
	f    *File
	v    *tree.View
	left WindowRange // what is left of the limits
	read *queue.GroupRead

	began time.Time
}

// spent reports whether the read has reached one of its limits on rows, bytes or time.
func (g *groupReader) spent() bool {
	limitReached := g.left.Rows <= 0 || g.left.Bytes <= 0 || g.left.SkipBytes <= 0
	return limitReached || (g.read.MaxTime > 0 && time.Since(g.began) > g.read.MaxTime)
}

// scan visits the rows of the queue's ready messages, starting at the position `from` and stopping before the group
// whose hash is `end`. For a deleted row, visit receives a nil value.
func (g *groupReader) scan(from queue.ReadyPlace, end uint64, visit func(at queue.ReadyPlace, key, value []byte, size int) error) error {
	each := func(key, value []byte, size int) error {
		order, _, err := schema.DecodeMessageKey(key)
		if err != nil {
			return g.f.corrupt("message row", err)
		}
		return visit(queue.ReadyPlace{Order: order, ID: schema.PlaceInOrder(key)}, key, value, size)
	}
	return g.v.ScanWithDeleted(schema.Messages, schema.MessageKey(g.left.Queue, queue.LaneReady, from.Order, from.ID), groupStart(g.left.Queue, end),
		func(key, value []byte) error { return each(key, value, len(value)) },
		func(key []byte, size int) error { return each(key, nil, size) }, g.f.damaged)
}

// groupStart returns a lower bound for the keys of the message group with this hash.
func groupStart(q uint32, hash uint64) []byte {
	return schema.MessageKey(q, queue.LaneReady, queue.OrderOf(hash, 0), 0)
}

// take appends a message to rows, unless it is deleted, purged, corrupt or reported by g.read.Removed. When a limit
// ends the read of this group, it sets rows.Next to where the next read resumes.
func (g *groupReader) take(rows *queue.GroupRows, at queue.ReadyPlace, key, value []byte, size int) error {
	full := len(rows.Rows) == g.read.Each || (len(rows.Rows) > 0 && g.left.Bytes <= 0)
	if value != nil && full {
		rows.Next = at
		return nil
	}

	if value != nil && !g.removed(key) {
		row, err := schema.DecodeMessage(key, value)
		if err != nil {
			return g.f.corrupt("message row", err)
		}

		// If key and fields disagree, the index would put the message into one group and take it out of another.
		if row.Order() != at.Order {
			return g.f.skipCorrupt(g.f.corrupt("message row", fmt.Errorf("message %d is stored outside its group or priority", row.ID)))
		}
		if row.Stamp() > g.left.PurgedID {
			if err := g.f.attachBody(g.v, &row); err != nil {
				return g.f.skipCorrupt(err)
			}
			g.left.Rows--
			rows.Rows = append(rows.Rows, g.left.keep(row))
			return nil
		}
	}

	// The row is skipped. That has a budget too, which bounds the time spent on a long run of deleted rows.
	g.left.SkipBytes -= int64(skipOverhead + size)
	if g.left.SkipBytes <= 0 {
		rows.Next = queue.ReadyPlace{Order: at.Order, ID: at.ID + 1}
	}
	return nil
}

func (g *groupReader) removed(key []byte) bool {
	_, id, _ := schema.DecodeMessageKey(key) // scan has checked it
	return g.read.Removed != nil && g.read.Removed(id)
}

// ended reports whether a limit has stopped the read of a group, which may therefore have more rows.
func ended(rows *queue.GroupRows) bool { return rows.Next != queue.ReadyPlace{} }

// refill reads the next messages of each group in g.read.Groups. If it runs into its limits, it truncates that list
// to the groups that it has read.
func (g *groupReader) refill() error {
	for i := range g.read.Groups {
		if i > 0 && g.spent() {
			g.read.Groups = g.read.Groups[:i]
			break
		}

		rows := &g.read.Groups[i]
		hash, _ := queue.SplitOrder(rows.From.Order)
		err := g.scan(rows.From, hash+1, func(at queue.ReadyPlace, key, value []byte, size int) error {
			if err := g.take(rows, at, key, value, size); err != nil || !ended(rows) {
				return err
			}
			return tree.ErrStop
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// longNeighbors is how many groups after a long one a sweep assumes to be long too, and seeks past at once.
const longNeighbors = 7

// sweep reads the first messages of each group with a hash in [g.read.From, g.read.To), and seeks past the rest of
// a long group. If it runs into its limits, it lowers g.read.To to the first group that it has not read.
func (g *groupReader) sweep() error {
	var rows queue.GroupRows
	var currentHash uint64
	eagerSeeksLeft := 0
	finishGroup := func() {
		if len(rows.Rows) > 0 || ended(&rows) {
			g.read.Groups = append(g.read.Groups, rows)
		}
	}

	// Each round is one seek, followed by a scan that lasts until it meets a long group.
	for fromHash, seekAgain := max(g.read.From, queue.FirstGroupHash), true; seekAgain && fromHash < g.read.To; {
		seekAgain = false
		skippedRows := 0
		err := g.scan(queue.ReadyPlace{Order: queue.OrderOf(fromHash, 0)}, g.read.To, func(at queue.ReadyPlace, key, value []byte, size int) error {
			if hash, _ := queue.SplitOrder(at.Order); hash != currentHash {
				if currentHash != 0 && g.spent() {
					g.read.To = hash
					return tree.ErrStop
				}
				finishGroup()
				rows = queue.GroupRows{From: at}
				currentHash = hash
				skippedRows = 0
			}

			if !ended(&rows) {
				return g.take(&rows, at, key, value, size)
			}

			// No more rows of this group are needed. Step over a few, which is cheaper than a seek if the group is
			// short. Otherwise seek to the next group, and expect the following ones to be long too.
			skippedRows++
			switch {
			case eagerSeeksLeft > 0:
				eagerSeeksLeft--
			case skippedRows < 2*seekAfter:
				return nil
			default:
				eagerSeeksLeft = longNeighbors
			}
			fromHash, seekAgain = currentHash+1, true
			return tree.ErrStop
		})
		if err != nil {
			return err
		}
	}

	finishGroup()
	return nil
}

// mayHaveGroups reports whether the ready lane of a queue has grouped messages. A deleted one counts, because skipping those can take long.
func (f *File) mayHaveGroups(v *tree.View, num uint32) (found bool, err error) {
	stop := func([]byte, int) error {
		found = true
		return tree.ErrStop
	}
	err = v.ScanWithDeleted(schema.Messages, groupStart(num, queue.FirstGroupHash), schema.LaneGroup(num, queue.LaneReady+1),
		func(key, _ []byte) error { return stop(key, 0) }, stop, f.damaged)
	return found, err
}
