package storage

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"qserver/storage/checkpoint"
	"qserver/storage/queue"
)

// Canceling a batch aborts it, and notes in the admin state that its members are canceled. Three things remove them:
//
//   - A running one is removed when its delivery ends, so the callback waits until its worker replies or is lost.
//   - A get removes those that it meets, as it does expired messages. So none starts, however long the rest takes.
//   - cancelLoop removes all others, mostly with the steps of a bulk delete.
//
// The loop stores no progress, because the batch's counts say what is left. So it continues on any later master, is not
// subject to the limit on actions, and cannot be stopped like one.

var (
	errJoinCanceled   = fmt.Errorf("%w, and no job can join because it was canceled", ErrBatchAborted)
	errDeleteCanceled = fmt.Errorf("%w, and it cannot be deleted until its canceled members are removed", ErrBatchAborted)
)

// BatchCancellation is the result of CancelBatch.
type BatchCancellation struct {
	Pending int64    // the members that had not ended
	Spared  []string // the queues whose members are not canceled, sorted
}

// CancelBatch aborts a batch, refuses further members, and has the ready, delayed and reserved ones removed. It spares
// those in queues for which mayClear returns false, unless an earlier call has canceled them. If id is not 0, the batch
// must have that ID.
//
// It may block. The caller must then call Commit, after which the cancellation is as durable as an enqueue. Errors:
// those of AbortBatch, or one that wraps ErrUnknownOutcome.
func (sess *Session) CancelBatch(
	name BatchName, id uint64, mayClear func(queue string) bool,
) (BatchCancellation, error) {
	if err := sess.PrepareChange(); err != nil {
		return BatchCancellation{}, err
	}

	info, err := sess.Batch(name)
	if err != nil {
		return BatchCancellation{}, err
	}
	if id != 0 && id != info.ID {
		return BatchCancellation{}, ErrNotFound
	}

	id = info.ID
	result := BatchCancellation{Pending: info.Pending}
	if _, err := sess.cancelInQueues(&info, mayClear, false /* hasAllQueues */); err != nil {
		return BatchCancellation{}, err
	}
	defer sess.store.actions.wakeCancels.notify()

	// The next master must wait for the running members too, however young their leases are. On a full disk, leaseLoop
	// logs them later.
	sess.notifyWillBlock()
	_ = sess.store.logLeases(anyLeaseAge, leaseClockEvery)

	// Until the cancellation, members could join in further queues. Only a second look shows all of them.
	if info, err = sess.Batch(name); err == nil && info.ID == id {
		result.Spared, err = sess.cancelInQueues(&info, mayClear, true /* hasAllQueues */)
	}
	if err != nil && !errors.Is(err, ErrNotFound) { // otherwise it has finished
		return result, markPartial(true /* hasChanged */, err)
	}
	return result, nil
}

// cancelInQueues aborts the batch that info describes, and cancels its members in those of its queues that mayClear
// allows. It returns the queues that remain. If none does and info has all queues, the cancellation also covers any to
// which a member is moved or redriven later.
func (sess *Session) cancelInQueues(
	info *BatchInfo, mayClear func(queue string) bool, hasAllQueues bool,
) (spared []string, err error) {
	s := sess.store
	names := slices.Sorted(maps.Keys(info.PendingIn))
	allowed := make([]bool, len(names))
	for i, name := range names {
		allowed[i] = mayClear(name)
	}

	const records, queuesPerRecord = 3, 8 // of the size of one without a body
	if err := sess.lockIndexWithLogSpace(records + int64(len(names))/queuesPerRecord); err != nil {
		return nil, err
	}
	defer s.unlockIndex()

	if err := s.checkAcceptsChangesLocked(); err != nil {
		return nil, err
	}
	b := s.ix.BatchByID(info.ID)
	if b == nil {
		sess.confirmReadOnCommitLocked()
		return nil, ErrNotFound
	}

	var cleared []uint32
	for i, name := range names {
		switch num := s.queueNumberLocked([]byte(name)); {
		case s.ix.CanceledIn(b, num):
		case allowed[i]:
			cleared = append(cleared, num)
		default:
			spared = append(spared, name)
		}
	}

	// In this order, a crash cannot leave a canceled batch that is able to succeed.
	abort := s.ix.ProposeBatchState(b, queue.BatchAborted)
	sess.stageLocked(&abort, nil)
	cancel := s.ix.ProposeCancellation(b, cleared, hasAllQueues && len(spared) == 0)
	sess.stageLocked(&cancel, nil)
	s.reviewCanceledReservedLocked()
	sess.awaitOnCommitLocked(s.stagedLSN)
	s.actions.cancelStalls = nil // the caller must see the result of the next round
	return spared, nil
}

// removeIfCanceledLocked takes a worker's reply to reservation. If that is a canceled member's, it stages the removal,
// whatever the reply asks for, and returns true.
func (sess *Session) removeIfCanceledLocked(reservation *queue.Reservation) bool {
	canceled := sess.store.ix.IsCanceledMember(reservation.Msg)
	if canceled {
		sess.endLocked(reservation, queue.Report{Cause: queue.CauseReleased})
	}
	return canceled
}

// checkJoinsCanceledLocked refuses req, an enqueue to the named queue, if its batch b is canceled. A member that the
// cancellation has spared can still be retried.
func (s *Store) checkJoinsCanceledLocked(b *queue.Batch, name []byte, req *PutRequest) error {
	if !s.ix.BatchCanceled(b) || (req.Retry && !s.ix.CanceledIn(b, s.queueNumberLocked(name))) {
		return nil
	}
	return errJoinCanceled
}

// hasCanceledMembersLocked reports whether a canceled member of b is yet to be removed.
func (s *Store) hasCanceledMembersLocked(b *queue.Batch) bool {
	for num := range b.Live {
		if s.ix.CanceledIn(b, num) {
			return true
		}
	}
	return false
}

// cancelStallLocked returns why the canceled members of b cannot be removed, or "" if nothing is known to prevent that.
func (s *Store) cancelStallLocked(b *queue.Batch) string {
	for num := range b.Live {
		if err := s.actions.cancelStalls[s.ix.NameOf(num)]; err != nil && s.ix.CanceledIn(b, num) {
			return err.Error()
		}
	}
	return ""
}

// cancelLoop removes the members of canceled batches, until ctx ends or the log fails. It works in rounds, because a
// member escapes one by changing its state or queue meanwhile.
func (s *Store) cancelLoop(ctx context.Context) {
	sess := s.internalSession()
	var nextRound <-chan time.Time

	for {
		select {
		case <-ctx.Done():
			return
		case <-s.failed:
			return
		case <-s.actions.wakeCancels:
		case <-nextRound:
		}

		begin := time.Now()
		batchesByQueue, hasCancellations := s.reviewCancellations()
		removed, failures := sess.removeCanceledMembers(ctx, batchesByQueue)

		var err error
		if queues := slices.Sorted(maps.Keys(failures)); len(queues) > 0 {
			err = fmt.Errorf("queue %q: %w", queues[0], failures[queues[0]])
		}

		switch {
		case !hasCancellations || ctx.Err() != nil:
			nextRound = nil
		case removed > 0:
			nextRound = time.After(0)
		case err != nil && !errors.Is(err, ErrClosed) && s.Master() == "":
			s.log.Warn("members of a canceled batch cannot be removed, which will be retried", "err", err)
			s.indexMu.Lock()
			s.actions.cancelStalls = failures
			s.indexMu.Unlock()
			nextRound = time.After(max(10*time.Second, 4*time.Since(begin)))
		default: // a member that cannot be read must not keep the disk busy
			nextRound = time.After(max(time.Second, 4*time.Since(begin)))
		}
	}
}

// reviewCancellations deletes the cancellations of batches that have ended. It returns the IDs of the batches that have
// canceled members which are not reserved, by queue, and whether any cancellation remains. It does nothing on a replica.
func (s *Store) reviewCancellations() (batchesByQueue map[string][]uint64, remain bool) {
	s.lockIndex()
	ids := slices.Collect(s.ix.CanceledBatches())
	s.actions.cancelStalls = nil // a new round begins
	reserved := s.reviewCanceledReservedLocked()
	s.unlockIndex()

	batchesByQueue = make(map[string][]uint64)
	for page := range slices.Chunk(ids, batchesPerPage) {
		s.lockIndex()
		for _, id := range page {
			switch b := s.ix.BatchByID(id); {
			case s.checkAcceptsChangesLocked() != nil:
			case b == nil && s.admission.logFitsRecordsLocked(1):
				op := s.ix.ProposeCancellationEnd(id)
				s.stageSystemLocked(&op)
				s.wakeTimekeeper.notify()
			case b == nil:
				remain = true
			default:
				remain = true
				for num, live := range b.Live {
					if name := s.ix.NameOf(num); s.ix.CanceledIn(b, num) && live > reserved[batchInQueue{id, num}] {
						batchesByQueue[name] = append(batchesByQueue[name], id)
					}
				}
			}
		}
		s.unlockIndex()
	}
	return batchesByQueue, remain
}

type batchInQueue struct {
	batchID  uint64
	queueNum uint32
}

// reviewCanceledReservedLocked counts the canceled members that are reserved, for which no queue need be read. It stages
// the removal of those that no worker runs.
func (s *Store) reviewCanceledReservedLocked() map[batchInQueue]int64 {
	counts := make(map[batchInQueue]int64)
	for batchID, msg := range s.ix.CanceledReserved() {
		counts[batchInQueue{batchID, msg.Queue().Num}]++
		if !msg.IsRunning() && s.checkAcceptsChangesLocked() == nil && s.admission.logFitsRecordsLocked(1) {
			op := s.ix.ProposeDelete(msg)
			s.stageSystemLocked(&op)
			s.wakeTimekeeper.notify()
		}
	}
	return counts
}

// removeCanceledMembers runs one round of cancelLoop. It reads each queue once, however many of its batches are
// canceled. A queue that fails does not hold up the others, and has its error in failures.
func (sess *Session) removeCanceledMembers(
	ctx context.Context, batchesByQueue map[string][]uint64,
) (removed int, failures map[string]error) {
	if len(batchesByQueue) == 0 {
		return 0, nil
	}

	failures = make(map[string]error)
	if _, err := sess.store.checkpointForSearch(nil, queue.LaneReady); err != nil {
		for name := range batchesByQueue {
			failures[name] = err
		}
		return 0, failures
	}

	for name, ids := range batchesByQueue {
		for _, state := range []MessageState{Ready, Delayed} {
			count, err := sess.removeCanceledIn(ctx, name, state, ids)
			removed += count
			if err != nil && failures[name] == nil {
				failures[name] = err
			}
		}
	}
	return removed, failures
}

// removeCanceledIn removes the canceled members of these batches that the tree stores in one state of the named queue.
func (sess *Session) removeCanceledIn(
	ctx context.Context, name string, state MessageState, batchIDs []uint64,
) (removed int, err error) {
	s := sess.store
	batches := idSet{}
	for _, id := range batchIDs {
		batches.add(id)
	}

	req := ActionRequest{Queue: name, Do: Delete, State: state, Filter: MessageFilter{Live: true}}
	change := req.bulkChange()
	change.match = func(row *queue.Row) bool { return row.More != nil && batches.has(row.More.Batch) }
	change.onlyCanceled = true

	var at checkpoint.SortKey
	for done := false; !done && ctx.Err() == nil; {
		// Stop at the last member, rather than at the end of a long queue.
		if batchIDs = s.skipBatchesWithoutMembers(batchIDs, name); len(batchIDs) == 0 {
			break
		}
		if err := s.checkSelectable(&change.selection); err != nil {
			return removed, unlessStopped(err) // a later round continues, once the disk can read the queue
		}
		s.checkpointer.catchUpIfMemoryLow()

		var count int
		count, at, done, err = sess.runBulkStep(change, at, messagesPerStep)
		removed += count
		if err != nil {
			return removed, err
		}
	}
	return removed, nil
}

// skipBatchesWithoutMembers returns ids from the first batch that has a member in the named queue.
func (s *Store) skipBatchesWithoutMembers(ids []uint64, name string) []uint64 {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	num := s.queueNumberLocked([]byte(name))
	for i, id := range ids {
		if b := s.ix.BatchByID(id); b != nil && b.Live[num] > 0 {
			return ids[i:]
		}
	}
	return nil
}
