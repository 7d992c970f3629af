package storage

import (
	"cmp"
	"context"
	"errors"
	"hash/crc32"
	"math"
	"slices"
	"time"

	"qserver/storage/checkpoint"
	"qserver/storage/queue"
)

// One step of a move is one write of the log. The index is locked for less than a millisecond.
const (
	moveStep      = 250     // messages
	moveStepBytes = 1 << 20 // of their bodies, about
)

// move says which messages of a queue are moved, deleted or released.
type move struct {
	run        *actionRun // nil unless the move belongs to an action
	from, to   string
	do         ActionKind
	reason     queue.Reason // of a Delete
	state      MessageState
	until      uint64                    // of dead ones the last LSN at which they died, of reserved ones the last receipt, of others the last stamp or position
	ids        map[uint64]bool           // chooses them; nil: all
	match      func(row *queue.Row) bool // chooses them, too; nil: all
	bodies     bool                      // match looks at bodies
	retries    bool                      // match accepts only retries
	group      string                    // match accepts only this message group
	keepDue    bool                      // the messages are delayed, and stay so
	diedBefore int64                     // Unix ms: it ends at the first one that died later; 0: it does not
	selectedMS int64                     // see ActionRequest.SelectedMS
	counted    []uint64                  // unless nil, count adds up to maxSelectedIDs ids
}

// lane names the messages that mv moves, unless they are reserved. A message that is due belongs to the ready ones, wherever its row is.
func (mv *move) lane(num uint32) checkpoint.LaneRange {
	r := checkpoint.LaneRange{Queue: num, Lane: lanes[mv.state], Until: math.MaxUint64, IDs: mv.ids, Match: mv.match}
	switch mv.state {
	case Dead:
		r.Until = mv.until
		return r
	case Delayed:
		r.From.Order = uint64(time.Now().UnixMilli()) + 1
	}
	if mv.selectedMS != 0 && len(mv.ids) > moveStep { // each step would look up all of them
		r.IDs = nil
	}
	r.Match = func(row *queue.Row) bool { // a message that has gone to the back since has arrived anew
		return max(row.Stamp(), row.Position()) <= mv.until && mv.selected(row) && (mv.match == nil || mv.match(row))
	}
	return narrow(r, mv.group)
}

// selected reports whether a ready or delayed message is in the move's selection, if it has one.
func (mv *move) selected(row *queue.Row) bool {
	switch {
	case mv.selectedMS == 0:
		return true
	case mv.ids != nil:
		return mv.ids[row.ID]
	case mv.state == Ready:
		return row.Due <= mv.selectedMS
	}
	return row.More == nil || int64(row.More.Last)*1000 <= mv.selectedMS
}

// moveSome moves up to n messages from the place at on, the zero one for the first step, and waits until that is committed. next is where the following
// step begins; done says that there are no more. The tree must have all of the messages up to mv.until.
func (c *Session) moveSome(mv *move, at checkpoint.Place, n int) (moved int, next checkpoint.Place, done bool, err error) {
	s := c.s
	if mv.state == Reserved {
		return c.releaseSome(mv, at, n)
	}
	s.mu.Lock()
	from, segment := s.ix.Created([]byte(mv.from)), s.ulog.SegmentBytes()
	s.mu.Unlock()
	if from == nil {
		return 0, at, true, nil
	}
	r := mv.lane(from.Num)
	if at != (checkpoint.Place{}) {
		r.From = at
	}
	r.Rows, r.Bytes, r.Cut = n, min(moveStepBytes, segment/4), math.MaxInt
	found, generation, err := s.searchQueue([]byte(mv.from), r, mv.retries)
	if err != nil {
		return 0, at, false, err
	}
	rows, done := found.Rows, found.Done
	young := func(row queue.Row) bool { return row.More != nil && row.More.Died > mv.diedBefore }
	if i := slices.IndexFunc(rows, young); i >= 0 && mv.diedBefore != 0 {
		rows, done = rows[:i], true
	}
	rows, err = s.lockForRows(r, rows, generation, func(rows []queue.Row) error { return c.lockForMove(mv, rows) })
	if err != nil {
		return 0, at, false, err
	}
	if err = mv.run.interrupted(); err == nil && s.ix.Created([]byte(mv.from)) == from {
		moved, err = c.moveRowsLocked(mv, from, r.Lane, rows)
	}
	if err == nil {
		mv.run.endStepLocked(c, moved, found.Next)
	}
	s.unlockIndex()
	return moved, found.Next, done, errors.Join(err, c.Commit())
}

// lockForMove locks the index as soon as there is room for the records that move these rows. After an error it is not locked.
func (c *Session) lockForMove(mv *move, rows []queue.Row) error {
	if mv.do == Delete {
		err := c.lockForAcks(int64(len(rows)) + progressRecords)
		if err == nil {
			if err = c.s.refusedLocked(); err != nil {
				c.s.unlockIndex()
			}
		}
		return err
	}
	size := progressRecords * ackBytes
	for i := range rows {
		row := &rows[i]
		row.BodySum = crc32.Checksum(row.Body, castagnoli)
		size += messageCost + len(row.Body)
		if mv.keepDue {
			size += ackBytes
		}
		if row.More != nil {
			size += len(row.More.Error) + len(row.More.Trace)
		}
	}
	_, err := c.lockForBody(size)
	return err
}

// moveRowsLocked stages the records for those rows that are still in this lane. It returns how many they are.
func (c *Session) moveRowsLocked(mv *move, from *queue.Queue, lane queue.TreeLane, rows []queue.Row) (moved int, err error) {
	s, to := c.s, from
	if mv.do == Redrive && mv.to != mv.from && len(rows) > 0 {
		if to, err = c.targetLocked([]byte(mv.to)); err != nil {
			return 0, err
		}
	}
	mv.run.beginStepLocked()
	for i := range rows {
		row := &rows[i]
		var op queue.Op
		var ok bool
		switch mv.do {
		case Delete:
			op, ok = s.ix.ProposeDiscard(from, lane, row, mv.reason)
			row.Body = nil
		case MarkDead:
			op, ok = s.ix.ProposeBuryDelayed(from, row)
			row.Body = nil
		default:
			op, ok = s.ix.ProposeRedrive(from, to, lane, row)
			if op.Expire != 0 {
				s.timekeeper.wakeAtLocked(op.Expire)
			}
		}
		if !ok {
			continue
		}
		c.stageLocked(&op, row.Body)
		if mv.keepDue {
			delay := s.ix.ProposeKeepDue(&op)
			c.stageLocked(&delay, nil)
			s.timekeeper.wakeAtLocked(delay.NewDue)
		}
		moved++
	}
	c.readAfter = c.s.staged
	return moved, nil
}

// releaseSome is moveSome for reserved messages: the place at has the receipt at which it begins.
func (c *Session) releaseSome(mv *move, at checkpoint.Place, n int) (released int, next checkpoint.Place, done bool, err error) {
	s := c.s
	found, err := s.searchHeld([]byte(mv.from), heldRange{from: at.Order, until: mv.until, ids: mv.ids, match: mv.match, bodies: mv.bodies, rows: n, bytes: math.MaxInt})
	if err != nil {
		return 0, at, false, err
	}
	if err := c.lockForAcks(progressRecords); err != nil {
		return 0, at, false, err
	}
	if err := cmp.Or(s.refusedLocked(), mv.run.interrupted()); err != nil {
		s.unlockIndex()
		return 0, at, false, err
	}
	q := s.ix.Created([]byte(mv.from))
	for i := range found.held {
		if q != nil && s.ix.Return(q, found.held[i].holder.Receipt) {
			released++
		}
	}
	next = checkpoint.Place{Order: found.next}
	s.stageLeasesLocked(&c.pending, leaseBatch) // before the progress that skips them
	mv.run.endStepLocked(c, released, next)
	s.unlockIndex()
	return released, next, found.next == 0, c.Commit()
}

// count counts the messages that mv moves, as they stand now.
func (s *Store) count(ctx context.Context, num uint32, mv *move) (n int64, err error) {
	if mv.state == Reserved {
		r := heldRange{until: mv.until, ids: mv.ids, match: mv.match, bodies: mv.bodies, rows: moveStep, bytes: math.MaxInt}
		for {
			found, err := s.searchHeld([]byte(mv.from), r)
			n += int64(len(found.held))
			if err = cmp.Or(err, ctx.Err()); err != nil || found.next == 0 {
				return n, err
			}
			r.from = found.next
		}
	}
	r := mv.lane(num)
	r.Rows, r.Bytes = moveStep, math.MaxInt64
	for {
		found, generation, err := s.searchQueue([]byte(mv.from), r, mv.retries)
		if err != nil {
			return 0, err
		}
		err = s.eachCurrent([]byte(mv.from), r, found, generation, func(row *queue.Row) {
			if n++; mv.counted != nil && n <= maxSelectedIDs {
				mv.counted = append(mv.counted, row.ID)
			}
		})
		if err = cmp.Or(err, ctx.Err()); err != nil || found.Done {
			return n, err
		}
		r.From = found.Next
	}
}
