package storage

import (
	"context"
	"fmt"
	"time"

	"qserver/jobs/errorclass"
	"qserver/storage/checkpoint"
	"qserver/storage/queue"
	"qserver/storage/schema"
)

// ErrorGroup summarizes the dead letters of a queue whose errors differ only in numbers, IDs and paths.
type ErrorGroup struct {
	Queue, Text string
	ErrorClass  uint64
	Count       int64
	First, Last time.Time // when the first and the last of them died
	Sample      uint64    // id of one of them
}

// ErrorText returns the first line of an error message, with its numbers, IDs and paths masked. This is the Text of
// the error's ErrorGroup.
func ErrorText(message string) string {
	text, _ := errorclass.Of([]byte(message))
	return string(text)
}

// DeleteDead removes the dead letter with this ID and commits. It returns ErrNotFound if the queue has none, even if a
// live message has the ID.
func (sess *Session) DeleteDead(name []byte, id uint64) error {
	if err := sess.PrepareChange(); err != nil {
		return err
	}

	sess.notifyWillBlock()

	// Dead letters are searched in the tree on disk, so the newest ones must be written there first.
	if err := sess.store.checkpointDeadLetters(); err != nil {
		return err
	}

	// Run a bulk delete that selects only this ID. One step may end before it has reached the message.
	const limit = 1
	sel := newSelection(string(name), Dead, MessageFilter{IDs: []uint64{id}})
	change := bulkChange{selection: sel, kind: Delete, reason: queue.Deleted}

	var cursor checkpoint.SortKey
	for {
		deleted, next, done, err := sess.runBulkStep(&change, cursor, limit)
		if err != nil {
			return err
		}
		if deleted > 0 {
			return nil
		}
		if done {
			return ErrNotFound
		}
		cursor = next
	}
}

// checkpointDeadLetters brings every dead letter into the tree, or fails if the store accepts no changes. It
// checkpoints only up to the last death, so a series of deletes needs no further checkpoints.
func (s *Store) checkpointDeadLetters() error {
	if err := s.writeAndApplyStaged(); err != nil {
		return err
	}

	s.indexMu.Lock()
	err := s.checkAcceptsChangesLocked()
	lastDeathLSN, _ := s.ix.LastDeath()
	s.indexMu.Unlock()
	if err != nil {
		return err
	}

	return s.checkpointer.catchUpTo(lastDeathLSN)
}

// ErrorGroups calls fn for every error group of the named queue's dead letters. A nil name selects all queues, which
// may have millions of groups. It returns ErrNotFound if the queue does not exist.
//
// fn runs under Store.searchMu, so it must neither block nor start a search.
func (s *Store) ErrorGroups(name []byte, fn func(ErrorGroup)) error {
	// Bring the dead letters on disk up to date, and get the queue's number, which is 0 for all queues.
	selectedQueue, err := s.checkpointForSearch(name, queue.LaneDead)
	if err != nil {
		return err
	}

	var cachedNum uint32 // a queue's groups are consecutive, so its name is looked up once
	var cachedName string

	s.searchMu.Lock()
	defer s.searchMu.Unlock()

	err = s.checkpointer.file.ErrorGroups(selectedQueue, func(group *schema.ErrorGroup) {
		if group.Queue != cachedNum {
			s.indexMu.Lock()
			cachedNum = group.Queue
			cachedName = s.ix.NameOf(group.Queue)
			s.indexMu.Unlock()
		}
		fn(errorGroupOf(cachedName, group))
	})
	if err != nil {
		return s.noteFailedRead(err)
	}
	return nil
}

// errorGroupOf converts a stored error group of the named queue to the form that listings show.
func errorGroupOf(queueName string, group *schema.ErrorGroup) ErrorGroup {
	text := group.Text
	if group.ErrorClass == 0 {
		text = "other errors"
	}

	return ErrorGroup{
		Queue:      queueName,
		Text:       text,
		ErrorClass: group.ErrorClass,
		Count:      int64(group.Count),
		First:      time.UnixMilli(group.First),
		Last:       time.UnixMilli(group.Last),
		Sample:     group.Sample,
	}
}

// expireDeadEvery is how often the store checks for dead letters that have outlived their queue's dead_ttl.
const expireDeadEvery = time.Minute

// expireDeadLoop removes dead letters that are older than their queue's setting dead_ttl.
func (s *Store) expireDeadLoop(ctx context.Context) {
	tick := time.NewTicker(expireDeadEvery)
	defer tick.Stop()

	for {
		select {
		case <-ctx.Done():
			return
		case <-s.failed:
			return
		case <-tick.C:
		}

		if err := s.expireDead(ctx); err != nil && ctx.Err() == nil {
			s.log.Warn("cannot remove expired dead letters; will retry", "err", err)
		}
	}
}

// expireDead deletes the expired dead letters of all queues. It does nothing on a slave, or while the clock is not
// trusted. It continues past a queue that the disk cannot read.
func (s *Store) expireDead(ctx context.Context) error {
	sess := s.internalSession()
	var readErr error
	afterName := "" // the queues are visited in batches, in the order of their names
	for {
		nowMS := s.lockIndex() // locking also reads the clock
		if s.checkAcceptsChangesLocked() != nil || s.ix.ExpirySuspended() {
			s.unlockIndex()
			return nil
		}
		withDeadTTL, nextName := s.ix.OldDead(afterName) // the next queues that have dead letters and a TTL for them
		s.unlockIndex()

		for _, q := range withDeadTTL {
			diedBefore := nowMS - q.TTL.Milliseconds()
			err := sess.expireDeadBefore(ctx, q.Queue, diedBefore)
			if IsIOError(err) && s.Err() == nil {
				readErr = fmt.Errorf("queue %q: %w", q.Queue, err)
			} else if err != nil {
				return err
			}
		}

		if nextName == "" {
			return readErr
		}
		afterName = nextName
	}
}

// expireDeadBefore deletes the named queue's dead letters that died no later than diedBefore, in Unix ms.
func (sess *Session) expireDeadBefore(ctx context.Context, name string, diedBefore int64) error {
	change := bulkChange{
		selection:  newSelection(name, Dead, MessageFilter{}),
		kind:       Delete,
		reason:     queue.Expired,
		diedBefore: diedBefore,
	}

	var cursor checkpoint.SortKey
	for ctx.Err() == nil {
		_, next, done, err := sess.runBulkStep(&change, cursor, messagesPerStep)
		if err != nil {
			return err
		}
		if done {
			return nil
		}
		cursor = next
	}
	return ctx.Err()
}

// oldDeadLetters returns the leading rows that died no later than limit, and whether a younger one follows. It skips
// those that a wrong clock has dated after now, which could otherwise hold up the rest for years. Times are in Unix ms.
func oldDeadLetters(rows []queue.Row, limit, now int64) (old []queue.Row, reachedYounger bool) {
	for _, row := range rows {
		switch {
		case row.More == nil || row.More.Died <= limit: // a row without a time of death counts as old
			old = append(old, row)
		case row.More.Died <= now:
			return old, true
		default: // dated in the future: skip it
		}
	}
	return old, false
}
