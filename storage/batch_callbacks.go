package storage

import (
	"context"
	"errors"
	"time"

	"qserver/storage/queue"
)

// The record that ends a batch's last member does not enqueue the callback. "Closed, and nothing pending" is durable
// state, which any later master sees too. batchLoop finds such a batch, and writes one record that swaps it for its
// callback. See decision 22.

// errBatchNotDue is returned by the enqueue of a callback if its batch has changed since it was found drained.
var errBatchNotDue = errors.New("the batch has not finished")

// batchLoop enqueues the callbacks of drained batches, until ctx ends or the log fails. Once a second, it also aborts
// idle batches and retries refused callbacks. It has its own goroutine because an enqueue may wait for memory.
func (s *Store) batchLoop(ctx context.Context) {
	sess := s.internalSession()
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()

	for {
		var drained []*queue.Batch
		select {
		case <-ctx.Done():
			return
		case <-s.failed:
			return
		case <-s.wakeBatches:
			drained = s.takeDrainedBatches()
		case <-ticker.C:
			drained = s.reviewBatches()
		}

		if err := sess.finishBatches(drained); err != nil {
			return
		}
	}
}

// takeDrainedBatches returns the batches that have drained since the last call, if this server is the master.
func (s *Store) takeDrainedBatches() []*queue.Batch {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	drained := s.ix.TakeDrainedBatches()
	if !s.isActiveMasterLocked() {
		return nil
	}
	return drained
}

// reviewBatches aborts the open batches that have been idle for too long, and returns all drained ones. It does nothing
// on a replica.
func (s *Store) reviewBatches() (drained []*queue.Batch) {
	s.indexMu.Lock()
	hasBatches := s.ix.BatchBytes() > 0
	s.indexMu.Unlock()
	if !hasBatches {
		return nil
	}

	var aborted []BatchName
	s.lockIndex()
	for b := range s.ix.Batches(0) {
		if !s.isActiveMasterLocked() {
			break
		}

		isIdle := b.State == queue.BatchOpen && s.ix.IdleTimeLeft(b) == 0
		if isIdle && s.admission.logFitsRecordsLocked(1) {
			op := s.ix.ProposeBatchState(b, queue.BatchAborted)
			s.stageSystemLocked(&op)
			aborted = append(aborted, b.BatchName)
		} else if b.Drained() {
			drained = append(drained, b)
		}
	}
	s.unlockIndex()

	if len(aborted) > 0 {
		s.wakeTimekeeper.notify()
		s.log.Warn("idle batches aborted: their producers have neither added a job nor closed them",
			"count", len(aborted), "first", aborted[0].String())
	}
	return drained
}

// finishBatches enqueues the callbacks of drained batches, and commits. A batch whose callback is refused stays. An
// error means that the log has failed.
func (sess *Session) finishBatches(drained []*queue.Batch) error {
	const maxCommitBytes = 1 << 20 // other clients wait for the write

	s := sess.store
	if len(drained) == 0 {
		return nil
	}
	if s.SyncsEnqueues() { // see checkBatchDueLocked
		if err := s.Sync(); err != nil {
			return err
		}
	}

	uncommittedBytes := 0
	warned := false
	for _, b := range drained {
		if refusal := sess.enqueueCallback(b); refusal != "" && !warned {
			s.log.Warn("a batch's callback is refused and will be retried", "batch", b.String(), "reason", refusal)
			warned = true
		}

		uncommittedBytes += len(b.Callback.Body) + messageOverheadBytes
		if uncommittedBytes >= maxCommitBytes {
			uncommittedBytes = 0
			if err := s.commit(&sess.pending); err != nil {
				return err
			}
		}
	}
	return s.commit(&sess.pending)
}

// enqueueCallback stages the record that swaps b for its callback, or notes in b why that is refused. It returns the
// reason only if that is new.
func (sess *Session) enqueueCallback(b *queue.Batch) (newRefusal string) {
	req := PutRequest{
		Body:     b.Callback.Body,
		Flags:    b.Callback.Flags,
		Priority: b.Callback.Pri,
		Trace:    b.Callback.Trace,
		Unset:    UnsetDelay | UnsetExpire,
		finishes: b,
	}
	if !b.Callback.HasPri {
		req.Unset |= UnsetPriority
	}

	_, err := sess.Enqueue([]byte(b.Queue), req)
	sess.skipWaitForSlaves() // no client awaits a response
	if err == nil || errors.Is(err, errBatchNotDue) {
		return ""
	}

	refusal := err.Error()
	if errors.Is(err, ErrNotStored) {
		refusal = "its queue is paused or full"
	}

	sess.store.indexMu.Lock()
	defer sess.store.indexMu.Unlock()
	if refusal == b.Refusal || !sess.store.isActiveMasterLocked() {
		return ""
	}
	b.Refusal = refusal
	return refusal
}

// checkBatchDueLocked returns errBatchNotDue unless b's callback may be enqueued now. A staged record may add a member,
// so all records about b must be applied. They must also be fsynced, which acks normally are not: a power cut must not
// revive a member after the callback has started.
func (s *Store) checkBatchDueLocked(b *queue.Batch) error {
	durableLSN := s.applied.Load()
	if s.SyncsEnqueues() {
		durableLSN = min(durableLSN, s.ulog.Synced())
	}

	if !b.Drained() || b.LastLSN() > durableLSN {
		return errBatchNotDue
	}
	return nil
}
