package storage

import (
	"fmt"
	"hash/crc32"
	"time"

	"qserver/internal/bulk"
	"qserver/internal/value"
	"qserver/storage/checkpoint"
	"qserver/storage/queue"
)

// ImportDeadLetter stores req as a dead letter of the named queue, with this delivery count and error, and returns its
// ID. No worker can get it meanwhile. It ignores req's mode, delay, expiry and batch, and replaces no job that has its
// key. Otherwise it behaves as an Enqueue of an imported message: a repeated dedup ID stores nothing, and returns 0.
// But if a crash or a failover has left the first copy delayed, it buries that one.
func (sess *Session) ImportDeadLetter(name []byte, req PutRequest, deliveries uint32, errorText []byte) (uint64, error) {
	s := sess.store
	death := queue.Death{Deliveries: deliveries, Key: req.Key}
	if err := value.CheckName([]byte(req.Key)); err != nil && req.Key != "" {
		return 0, fmt.Errorf("%w: key: %w", ErrBadOption, err)
	}

	req.Mode, req.Key, req.Join, req.Retry = PutSet, "", BatchName{}, false
	req.Imported, req.Unset, req.DueMS, req.Expire = true, 0, queue.NeverDue(req.Dedup), time.Time{}
	if req.Body == nil { // to the index, nil means that the body is only on disk
		req.Body = []byte{}
	}
	if err := s.checkMessage(name, &req); err != nil {
		return 0, err
	}

	id, err := sess.enqueueAndBury(name, &req, death, errorText)
	if id != 0 || err != nil {
		return id, err
	}
	return sess.finishImport(name, &req, death, errorText)
}

// enqueueAndBury stages the two records of a new dead letter. It returns 0 if req repeats a dedup ID.
func (sess *Session) enqueueAndBury(name []byte, req *PutRequest, death queue.Death, errorText []byte) (uint64, error) {
	s := sess.store
	checksum := bulk.UpdateCRC(0, castagnoli, req.Body)

	now, duplicate, existing, err := sess.lockAndFindConflicts(name, req)
	if err != nil {
		return 0, err
	}
	defer s.unlockIndex()

	rules, dedupWindow := s.applyDefaultsLocked(name, req, now)
	if admitted, err := sess.admitLocked(name, req, rules, now, duplicate, existing); !admitted {
		return 0, err
	}
	q, err := sess.ensureQueueLocked(name)
	if err != nil {
		return 0, err
	}

	msg := s.newMessageLocked(req, checksum, now)
	sess.stageEnqueueLocked(q, req, msg, now+dedupWindow.Milliseconds())

	death.Error = shortened(errorText, s.errorLimitLocked(errorText))
	op := s.ix.ProposeBuryImported(msg, death)
	sess.stageImportedBurialLocked(&op)
	return msg.ID, nil
}

// stageImportedBurialLocked stages op, and makes it as durable as an enqueue, which other burials are not.
func (sess *Session) stageImportedBurialLocked(op *queue.Op) {
	sess.stageLocked(op, nil)
	sess.awaitOnCommitLocked(op.LSN)
	sess.readAfterLSN = op.LSN // the session's next read must see the burial
}

// finishImport buries the message that an earlier import of req has left delayed, and returns its ID, or 0 if there is
// none.
func (sess *Session) finishImport(name []byte, req *PutRequest, death queue.Death, errorText []byte) (uint64, error) {
	s := sess.store
	sess.notifyWillBlock()
	left, err := s.findUnburied(name, req.Dedup, bulk.UpdateCRC(0, crc32.IEEETable, req.Body))
	if err != nil || len(left.rows) == 0 {
		return 0, err
	}

	rows, err := s.lockAndRefreshRows(left.query, left.rows, left.version, func([]queue.Row) error {
		_, err := sess.lockIndexForBody(len(errorText))
		return err
	})
	if err != nil {
		return 0, err
	}
	defer s.unlockIndex()

	sess.confirmReadOnCommitLocked() // another session may have staged the burial
	q := s.existingQueueLocked(name)
	if len(rows) == 0 || q == nil || q.Num != left.query.Queue {
		return 0, nil
	}

	death.Error = shortened(errorText, s.errorLimitLocked(errorText))
	op, ok := s.ix.ProposeBuryImportedRow(q, &rows[0], death)
	if ok {
		sess.stageImportedBurialLocked(&op)
	}
	return op.ID, nil
}

// unburied is the result of findUnburied.
type unburied struct {
	rows    []queue.Row // at most one
	query   checkpoint.LaneRange
	version treeVersion
}

// findUnburied searches the tree for an imported dead letter that was left delayed. checksum is the IEEE CRC of its
// body. The index must not be locked.
func (s *Store) findUnburied(name, dedupID []byte, checksum uint32) (unburied, error) {
	s.indexMu.Lock()
	num, inheritedLSN := s.queueNumberLocked(name), s.actions.inheritedLSN
	s.indexMu.Unlock()
	if num == 0 {
		return unburied{}, nil
	}

	// Only an earlier term can have left one, so this runs at most one checkpoint for any number of calls.
	if err := s.checkpointer.catchUpTo(inheritedLSN); err != nil {
		return unburied{}, markRefused(err)
	}

	due := uint64(queue.NeverDue(dedupID))
	query := checkpoint.LaneRange{
		Queue: num,
		Lane:  queue.LaneDelayed,
		From:  checkpoint.SortKey{Order: due},
		Until: due,
		Match: func(row *queue.Row) bool { return bulk.UpdateCRC(0, crc32.IEEETable, row.Body) == checksum },
		Rows:  1,
		Bytes: 1,
	}
	found, version, err := s.search(&s.searchMu, query)
	return unburied{rows: found.Rows, query: query, version: version}, err
}
