package storage

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"qserver/storage/queue"
)

// Outside a cluster, a queue whose messages the disk cannot read is stopped, and the others continue. The store keeps
// the read that has failed, and repeats it in the background until it works. Neither clients nor the timekeeper read
// the queue's messages meanwhile, because a failing disk can take seconds over each attempt.

// rereadEvery is the pause before a failed read is repeated.
const rereadEvery = 5 * time.Second

// ErrQueueStopped is wrapped by the error of a read whose queue is stopped.
var ErrQueueStopped = errors.New("the disk cannot read this queue")

// queueStop is the failed read that has stopped a queue.
type queueStop struct {
	cause   error
	sinceMS int64
	reread  func() error
}

// refusal returns the error for a read of the stopped queue.
func (s *queueStop) refusal() error { return fmt.Errorf("%w: %w", ErrQueueStopped, s.cause) }

// readQueue runs read, which reads waiting messages of q from the tree, and handles its failure. It makes up to
// ioAttempts attempts, or none if q is stopped. read may be called again later, on another goroutine, so it must change
// nothing. The index must not be locked.
func readQueue[T any](cm *committer, q *queue.Queue, read func() (T, error)) (result T, err error) {
	if err := cm.checkNotStopped(q); err != nil {
		return result, err
	}

	result, err = read()
	for attempt := 1; attempt < ioAttempts && isSystemError(err); attempt++ {
		result, err = read()
	}
	if err == nil {
		return result, nil
	}

	return result, cm.noteFailedQueueRead(q, err, func() error {
		_, err := read()
		return err
	})
}

// checkNotStopped returns an error that wraps ErrQueueStopped if q is stopped.
func (cm *committer) checkNotStopped(q *queue.Queue) error {
	cm.indexMu.Lock()
	defer cm.indexMu.Unlock()

	if stop := cm.stopped[q]; stop != nil {
		return stop.refusal()
	}
	return nil
}

// noteFailedQueueRead is noteFailedRead for a read without which q cannot deliver its messages in order. If the store
// outlasts err, q is stopped until reread works.
func (cm *committer) noteFailedQueueRead(q *queue.Queue, err error, reread func() error) error {
	if !cm.outlastsRead(err) {
		return cm.noteFailedRead(err)
	}

	now := cm.lockIndex()
	stop, wasStopped := cm.stopped[q]
	if !wasStopped {
		stop = &queueStop{cause: err, sinceMS: now, reread: reread}
		cm.stopped[q] = stop
		cm.ix.Stop(q)
	}
	cm.indexMu.Unlock() // unlockIndex could stage records while leases are being resumed

	if !wasStopped {
		cm.log.Error("a queue is stopped because the disk cannot read it: "+repairAdvice, "queue", q.Name, "err", err)
	}
	return stop.refusal()
}

// firstStoppedLocked returns the lowest name of a stopped queue, or "" if there is none.
func (cm *committer) firstStoppedLocked() (name string) {
	for q := range cm.stopped {
		if name == "" || q.Name < name {
			name = q.Name
		}
	}
	return name
}

// unlessStopped returns err, or nil if it only says that a queue is stopped. A get finds nothing in such a queue, as in
// a paused one, because an error would keep its worker from asking the next queue.
func unlessStopped(err error) error {
	if errors.Is(err, ErrQueueStopped) {
		return nil
	}
	return err
}

// rereadLoop restarts the stopped queues that can be read again. It runs until ctx is canceled or the store fails.
func (cm *committer) rereadLoop(ctx context.Context) {
	pause := rereadEvery
	for {
		select {
		case <-ctx.Done():
			return
		case <-cm.failed:
			return
		case <-time.After(pause):
		}

		began := time.Now()
		cm.restartReadableQueues(ctx)
		pause = max(rereadEvery, 10*time.Since(began)) // a disk may do nothing else while it retries a sector
	}
}

// restartReadableQueues repeats the failed read of each stopped queue, and restarts the queue unless the disk fails
// again. Any other error, such as corruption, is left to the queue's next read.
func (cm *committer) restartReadableQueues(ctx context.Context) {
	cm.indexMu.Lock()
	stopped := maps.Clone(cm.stopped)
	cm.indexMu.Unlock()

	for q, stop := range stopped {
		if ctx.Err() != nil {
			return
		}
		if err := stop.reread(); isSystemError(err) {
			continue
		}

		cm.lockIndex()
		delete(cm.stopped, q)
		cm.ix.Restart(q)
		cm.unlockIndex()

		cm.wakeTimekeeper.notify()
		cm.log.Info("a stopped queue can be read again", "queue", q.Name)
	}
}
