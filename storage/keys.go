package storage

import (
	"fmt"
	"time"

	"qserver/internal/value"
	"qserver/storage/queue"
)

// ErrKeyExists is returned by a PutAdd whose job key belongs to a ready, delayed or reserved message. It wraps
// ErrNotStored.
var ErrKeyExists = fmt.Errorf("%w: a message with this key is waiting or running", ErrNotStored)

// KeyInfo describes the message that has a job key.
type KeyInfo struct {
	ID         uint64
	State      MessageState // never Dead
	Due        time.Time    // of a delayed one
	Deliveries uint32       // that ended without an ack
}

// KeyInfo describes the newest ready, delayed or reserved message that has this job key in the named queue. Only the
// master tracks reservations, so a slave reports a reserved message as ready.
//
// The result may reflect other sessions' uncommitted changes. Call Commit, which waits for them, before replying to the
// client. Errors: ErrNotFound, ErrBadOption, ErrCorrupt, ErrClosed, ErrFailed.
func (sess *Session) KeyInfo(name []byte, key string) (KeyInfo, error) {
	// The search may read messages from disk, where a slave updates them only at a checkpoint.
	if err := sess.checkpointIfRowsOutdated(); err != nil {
		return KeyInfo{}, err
	}

	match, nowMS, err := sess.lockAndFindNewestWithKey(name, key)
	if err != nil {
		return KeyInfo{}, err
	}
	defer sess.store.unlockIndex()

	sess.makeCommitWaitForOthersLocked()
	if match.Message == nil {
		return KeyInfo{}, ErrNotFound
	}
	return sess.store.describeKeyedLocked(match, nowMS), nil
}

// makeCommitWaitForOthersLocked makes the next Commit wait until the records that any session has staged so far are
// applied.
func (sess *Session) makeCommitWaitForOthersLocked() {
	sess.pending.applyUpTo = max(sess.pending.applyUpTo, sess.store.stagedLSN)
}

// lockAndFindNewestWithKey locks the index, and returns the newest live message with a job key, and the time at which
// it took the lock. match.Message is nil if there is none. After an error, the index is not locked.
func (sess *Session) lockAndFindNewestWithKey(
	queueName []byte, key string,
) (match queue.Keyed, nowMS int64, err error) {
	// The search unlocks the index for I/O, and calls this each time that it needs the lock.
	lockIfOpen := func() (searchNeeded bool, err error) {
		nowMS = sess.store.lockIndex()
		err = sess.store.checkOpenLocked()
		return true, sess.store.unlockOnError(err)
	}

	search := newKeySearch(key, queue.KeyToShow) // selects the newest live message
	match, err = sess.lockAndFindKey(queueName, &search, lockIfOpen)
	return match, nowMS, err
}

// describeKeyedLocked returns the KeyInfo for msg at now, Unix ms.
func (s *Store) describeKeyedLocked(msg queue.Keyed, now int64) KeyInfo {
	info := KeyInfo{ID: msg.ID, State: Ready, Deliveries: msg.Deliveries}

	reservation := s.ix.HeldMessage(msg.Queue(), msg.ID)
	switch {
	case reservation != nil:
		info.State = Reserved
		info.Deliveries = reservation.Earlier() // the number of deliveries before the current one
	case msg.State() != queue.Ready && msg.Due > now:
		info.State = Delayed
		info.Due = timeFromUnixMilli(msg.Due)
	}
	return info
}

// newKeySearch starts a search for a message with this job key. If several have the key, use determines which is found.
func newKeySearch(key string, use queue.KeyUse) keySearch {
	return keySearch{Key: key, Use: use}
}

// checkpointIfRowsOutdated brings the rows of cold (on-disk) messages up to date. A replica applies records to such
// messages without reading their rows.
func (sess *Session) checkpointIfRowsOutdated() error {
	s := sess.store
	s.indexMu.Lock()
	changedLSN := s.ix.ColdChanged()
	treeBehind := changedLSN > s.tree.lsn
	s.indexMu.Unlock()
	if !treeBehind {
		return nil
	}

	sess.notifyWillBlock()
	return s.checkpointer.catchUpTo(changedLSN)
}

// cancelsPerCommit is how many removals Cancel stages before it commits them.
const cancelsPerCommit = 1024

// Cancel removes the ready and delayed messages that have a job key, and returns their number. A reserved one is left
// to its worker. Once Commit has returned nil, the removals are as durable as an enqueue. Errors: ErrNotFound if none
// waits, ErrBadOption, ErrDiskFull, ErrCorrupt, ErrReadOnly, ErrClosed, ErrFailed, ErrPartial.
func (sess *Session) Cancel(name []byte, key string) (removed int, err error) {
	return sess.cancelAll(name, newKeySearch(key, queue.KeyToRemove))
}

// CancelLive is Cancel that also removes reserved messages. Their key and group slot are free at once, and their
// workers' next touch, ack or release finds nothing. A message whose ack is already staged is not counted.
func (sess *Session) CancelLive(name []byte, key string) (removed int, err error) {
	return sess.cancelAll(name, newKeySearch(key, queue.KeyToRemoveLive))
}

// CancelReserved removes the reserved message with this ID, as CancelLive does. It returns ErrNotFound if the named
// queue has no such message, or if it is in another state.
func (sess *Session) CancelReserved(name []byte, id uint64) error {
	if _, err := sess.lockIndexForCancel(); err != nil {
		return err
	}
	defer sess.store.unlockIndex()

	reservation := sess.store.ix.HeldMessage(sess.store.ix.Lookup(name), id)
	if reservation == nil {
		sess.confirmReadOnCommitLocked()
		return ErrNotFound
	}

	sess.cancelLocked(queue.Keyed{Message: reservation.Msg})
	return nil
}

// WasCanceled reports whether CancelLive, CancelReserved, CancelBatch or a bulk deletion has canceled the job with
// this receipt. The store remembers only the latest few thousand, and none from before a restart. Of those before a
// failover, it knows only members of batches. Call Commit, which waits for the removal, before replying to the client.
func (sess *Session) WasCanceled(receipt uint64) bool {
	sess.store.lockIndex()
	defer sess.store.unlockIndex()

	canceled := sess.store.isActiveMasterLocked() && sess.store.ix.WasCanceled(receipt)
	if canceled {
		sess.confirmReadOnCommitLocked()
	}
	return canceled
}

// cancelAll removes every message that search finds, and returns their number or ErrNotFound.
func (sess *Session) cancelAll(name []byte, search keySearch) (removed int, err error) {
	for {
		isFirst := removed == 0
		found, err := sess.cancelNext(name, &search, isFirst)
		if err != nil {
			return removed, markPartial(removed > 0, err)
		}
		if !found {
			break
		}

		removed++
		if removed%cancelsPerCommit == 0 {
			if err := sess.commitCancels(); err != nil {
				return removed, err
			}
		}
	}

	if removed == 0 {
		return 0, ErrNotFound
	}
	return removed, nil
}

// cancelNext removes the newest message that search finds, and reports whether there was one. isFirst says that
// the request has removed none so far. It takes and releases the index lock.
func (sess *Session) cancelNext(name []byte, search *keySearch, isFirst bool) (found bool, err error) {
	match, err := sess.lockAndFindKey(name, search, sess.lockIndexForCancel)
	if err != nil {
		return false, err
	}

	found = match.Message != nil
	if found {
		search.Below = match.ID // the next call continues with older messages
		sess.cancelLocked(match)
	} else if isFirst {
		// The reply will be "not found", which may be due to another session's uncommitted removal. This request has no
		// record of its own to wait for, so make Commit wait for those of the others.
		sess.confirmReadOnCommitLocked()
	}

	sess.store.unlockIndex()
	return found, nil
}

// lockIndexForCancel locks the index once the log has space for one removal, and checks that the store accepts changes.
// After an error, the index is not locked. It is a callback for lockAndFindKey, and never skips the search.
func (sess *Session) lockIndexForCancel() (searchNeeded bool, err error) {
	if err := sess.lockIndexForOneRecord(); err != nil {
		return false, err
	}

	err = sess.store.checkAcceptsChangesLocked()
	return true, sess.store.unlockOnError(err)
}

// commitCancels commits the removals so far, so that a key with many messages cannot fill the memory with them.
func (sess *Session) commitCancels() error {
	sess.notifyWillBlock()
	if err := sess.Commit(); err != nil {
		return err
	}

	sess.store.checkpointer.catchUpIfMemoryLow()
	return nil
}

// cancelLocked stages the removal of a message, and makes Commit wait until it is as durable as an enqueue.
// Unlike a lost ack, a lost cancellation would run a job that must not run.
func (sess *Session) cancelLocked(msg queue.Keyed) {
	op := sess.store.ix.ProposeCancel(msg)
	op.Fate = queue.FateCanceled
	sess.stageCancellationLocked(&op)
}

// stageCancellationLocked stages op, which removes a message, with the guarantees of cancelLocked.
func (sess *Session) stageCancellationLocked(op *queue.Op) {
	sess.stageLocked(op, nil)
	sess.awaitOnCommitLocked(op.LSN)
	sess.readAfterLSN = op.LSN // the session's next get must see the removal
}

// confirmReadOnCommitLocked prepares the next Commit for a response that stages no record of its own. Such a response
// may depend on any staged record and, in a cluster, on this server still being the leader. Commit then waits for both.
func (sess *Session) confirmReadOnCommitLocked() {
	sess.awaitOnCommitLocked(sess.store.stagedLSN)
	sess.mustConfirmLeader = sess.store.opts.Consensus != nil
}

// PrepareChange must precede a change that first looks up its object, so that a stale node cannot report that
// missing. It fails if the store accepts no changes, and has the next Commit confirm the leadership.
func (sess *Session) PrepareChange() error {
	sess.store.indexMu.Lock()
	defer sess.store.indexMu.Unlock()

	if err := sess.store.checkAcceptsChangesLocked(); err != nil {
		return err
	}
	sess.mustConfirmLeader = sess.store.opts.Consensus != nil
	return nil
}

// updateLocked stages the record that gives old the content of job, and returns its ID.
func (sess *Session) updateLocked(old queue.Keyed, job *queue.Message, dedup []byte, dedupUntil int64) uint64 {
	op := sess.store.ix.ProposeUpdate(old, job, dedup, dedupUntil)
	sess.stageLocked(&op, op.Body)
	sess.store.ix.UpdateStaged(&op) // tells the message where its new body is in the log
	sess.readAfterLSN = op.LSN      // the session's next get must see the update
	return op.ID
}

// supersedeLocked marks the running jobs with this key as superseded, and makes Commit wait for their lease records.
// Call it after staging the records that store the new job.
func (sess *Session) supersedeLocked(q *queue.Queue, key string) {
	if sess.store.ix.Supersede(q, key) {
		sess.store.stageLeasesLocked(&sess.pending, leaseBatch)
		sess.awaitOnCommitLocked(sess.store.stagedLSN)
	}
}

// admitKeyedLocked decides whether to store req, which has a job key. old is the message that already has the key, if
// any. It returns an error for a refusal, and false with no error for a request that succeeds without storing anything.
func (sess *Session) admitKeyedLocked(
	name []byte, req *PutRequest, rules *queue.Rules, now int64, duplicate bool, old queue.Keyed,
) (store bool, err error) {
	q := sess.store.ix.Lookup(name)
	found := old.Message != nil

	switch {
	case duplicate: // a request that is sent again must neither replace a newer job nor collide with its own
	case req.Mode == PutAdd && found, req.Supersedes != 0 && found && old.ID != req.Supersedes:
		err = ErrKeyExists
	case req.Mode == PutReplace && !found:
		err = ErrNotStored
	case rules != nil && rules.Pause(now).Enqueue:
		err = ErrPausedOrFull
	case rules != nil && exceedsQueueLimits(rules, q, old, int64(len(req.Body))):
		sess.store.ix.CountRefusal(q)
		err = ErrPausedOrFull
	case req.isExistenceProbe(now): // not a job: a memcached client only tests whether the key exists
	default:
		return true, nil
	}

	// The decision may rest on other sessions' uncommitted records, so the reply must wait for those.
	sess.confirmReadOnCommitLocked()
	return false, err
}

// exceedsQueueLimits reports whether a body of this size, which replaces old if there is one, is beyond the limits of
// q. q may be nil.
func exceedsQueueLimits(rules *queue.Rules, q *queue.Queue, old queue.Keyed, size int64) bool {
	if q == nil { // this would be the queue's first message
		return rules.Full(1, size)
	}
	if old.Message == nil {
		return rules.Full(q.StagedLive()+1, q.StagedBytes()+size)
	}

	// A replacement adds no message, so only a larger body can exceed a limit.
	growth := size - int64(old.Size)
	return growth > 0 && rules.Full(0, q.StagedBytes()+growth)
}

// keySearch remembers for which queue, and in which generation of the tree, the page of a search was read.
type keySearch struct {
	queue.KeySearch
	queue   *queue.Queue
	version treeVersion
}

// dropOutdatedPageLocked discards the page that was read from the tree if it is out of date. If q is not the queue that
// was searched so far, the search also starts over. The caller must hold the index lock.
func (k *keySearch) dropOutdatedPageLocked(q *queue.Queue, cm *committer) {
	if q != k.queue {
		k.Page = nil
		k.From = 0
		k.queue = q
	}

	if !cm.treeUnchangedLocked(k.version) {
		k.Page = nil
		k.version = cm.treeVersionLocked()
	}
}

// lockAndFindKey finds the message with the job key search.Key in the named queue. match.Message is nil if there is
// none. On success it returns with the index locked, so that match stays valid. After an error, the index is unlocked.
//
// The search releases the lock for I/O, so the caller's own checks must be repeated each time. lockAndCheck takes the
// lock and makes those checks. It returns false if they make the search unnecessary, as for a duplicate enqueue.
func (sess *Session) lockAndFindKey(
	name []byte, search *keySearch, lockAndCheck func() (searchNeeded bool, err error),
) (match queue.Keyed, err error) {
	var noMatch queue.Keyed
	s := sess.store
	if err := value.CheckName([]byte(search.Key)); err != nil {
		return noMatch, fmt.Errorf("%w: key: %w", ErrBadOption, err)
	}

	for {
		searchNeeded, err := lockAndCheck()
		if err != nil {
			return noMatch, err // a failed lockAndCheck leaves the index unlocked
		}

		q := s.existingQueueLocked(name)
		if !searchNeeded || q == nil {
			return noMatch, nil // still locked
		}

		match, nextStep := s.findKeyInMemoryLocked(q, search)
		if nextStep == queue.KeyDone {
			return match, nil // still locked
		}

		// The answer needs more keys from disk, or a pending write to finish. Do that without the lock, and try again.
		queueNum := q.Num
		s.unlockIndex()
		if err := sess.fetchForKeySearch(search, nextStep, queueNum); err != nil {
			return noMatch, err
		}
	}
}

// findKeyInMemoryLocked searches the index, and the page of keys that search last read from disk if that is still
// valid. match is the answer only if needed is KeyDone.
func (s *Store) findKeyInMemoryLocked(q *queue.Queue, search *keySearch) (match queue.Keyed, needed queue.KeyStep) {
	search.dropOutdatedPageLocked(q, s.committer)
	match, needed = s.ix.FindKey(q, &search.KeySearch)
	if needed == queue.KeyReadPage && !s.checkpointer.file.MayHaveKey(q.Num, search.Key) {
		search.Page = new(queue.KeyPage) // what the read would return
		return s.ix.FindKey(q, &search.KeySearch)
	}
	return match, needed
}

// fetchForKeySearch provides what the index needs to continue a search. It either waits until the staged records are
// applied, or reads another page of keys from disk. The index must not be locked.
func (sess *Session) fetchForKeySearch(search *keySearch, needed queue.KeyStep, queueNum uint32) (err error) {
	sess.notifyWillBlock()
	if needed == queue.KeyAwaitStaged {
		return sess.store.writeAndApplyStaged()
	}

	search.Page, err = sess.store.checkpointer.file.ReadKey(queueNum, search.Key, search.From)
	if err != nil {
		return sess.store.noteFailedRead(fmt.Errorf("job keys: %w", err))
	}
	return nil
}

// unlockOnError unlocks the index if err is not nil, and returns err. The caller must hold the index lock.
func (cm *committer) unlockOnError(err error) error {
	if err != nil {
		cm.unlockIndex()
	}
	return err
}
