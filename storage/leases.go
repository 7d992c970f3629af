package storage

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"time"

	"qserver/storage/queue"
)

// LeaseWindow is the age from which a lease survives a crash or the loss of a leader, if the log has space and keeps
// up.
const LeaseWindow = time.Second

const (
	leaseLogAge     = LeaseWindow / 4  // shorter jobs cost no record
	leaseLogEvery   = LeaseWindow / 10 // the rest of the window is for the commit
	leaseClockEvery = 5 * time.Second  // a crash extends leases by at most this, plus the downtime
	leaseBatch      = 1000             // leases handled under one lock
	leaseBytes      = 1000             // approximate upper bound of a lease record

	anyLeaseAge           = 0                // the minimum age that selects every lease
	minLeaseClockInterval = time.Millisecond // logs the lease clock if it has advanced at all
)

// leaseLoop writes leases to the log once they are leaseLogAge old, so that they survive a restart. It also logs the
// lease clock, the time from which they then continue. It sleeps while there are no leases.
func (cm *committer) leaseLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-cm.wakeLeases:
		}

		// Poll for as long as watchLeases finds leases.
		for elapsed := time.Duration(0); cm.watchLeases(); elapsed += leaseLogEvery {
			select {
			case <-ctx.Done():
				return
			case <-time.After(leaseLogEvery):
			}

			// The clock is logged more often at first, so that leases expire even if the server keeps crashing.
			clockInterval := min(max(elapsed/2, leaseLogAge), leaseClockEvery)
			_ = cm.logLeases(leaseLogAge, clockInterval) // on a full disk, the next round tries again
		}
	}
}

// watchLeases reports whether leaseLoop has work. While it does, the loop advances the lease clock regularly, so
// watchLeases also tells the clock to treat a longer gap as a stall, which does not count against leases.
func (cm *committer) watchLeases() bool {
	cm.lockIndex()
	defer cm.indexMu.Unlock()

	cm.leaseClock.pausesOnStall = cm.hasLeasesLocked()
	return cm.leaseClock.pausesOnStall
}

func (cm *committer) hasLeases() bool {
	cm.indexMu.Lock()
	defer cm.indexMu.Unlock()
	return cm.hasLeasesLocked()
}

// hasLeasesLocked reports whether this store is the master, and has running leases or lease changes to log.
func (cm *committer) hasLeasesLocked() bool {
	if !cm.isActiveMasterLocked() {
		return false
	}

	_, hasRunningLease := cm.ix.NextLease()
	return hasRunningLease || cm.ix.LeaseChanges() > 0
}

// isActiveMasterLocked reports whether the store is an open master or leader whose log works.
func (cm *committer) isActiveMasterLocked() bool {
	logWorks := cm.err == nil
	followsMaster := cm.master != ""
	return logWorks && !cm.closed && !followsMaster
}

// logLeases writes the leases that are at least minAge old to the log, in batches, so that they survive a restart. It
// does nothing on a slave, or if there are no leases.
//
// Each lease record also saves the current time, from which leases continue after a restart. If leases exist but none
// needs writing, logLeases saves the time alone, at most once per clockInterval.
func (cm *committer) logLeases(minAge, clockInterval time.Duration) error {
	if !cm.hasLeases() {
		return nil
	}

	// Fix the cutoff now, so that newer leases cannot prolong the loop.
	_, monotonicNow := cm.clock()
	cutoff := monotonicNow - minAge

	pendingCommit := commitWaiter{wake: make(chan struct{}, 1)} // tracks the records to commit at the end
	for {
		cm.lockIndex()
		if !cm.isActiveMasterLocked() {
			cm.unlockIndex()
			return nil
		}

		batchSize := cm.leaseBatchSizeLocked()
		moreLeases, logFull := cm.stageOldLeasesLocked(&pendingCommit, cutoff, batchSize)
		if pendingCommit.hasNoRecords() {
			cm.stageLeaseClockLocked(&pendingCommit, clockInterval)
		}
		cm.unlockIndex()

		if !moreLeases {
			return cm.commit(&pendingCommit)
		}
		if logFull {
			if err := cm.makeLogSpace(batchSize * leaseBytes); err != nil {
				return err
			}
		}
	}
}

// hasNoRecords reports whether no record has been staged for w.
func (w *commitWaiter) hasNoRecords() bool { return w.applyUpTo == 0 }

// leaseBatchSizeLocked returns how many leases to log at once, at least 1. A batch must fit even a small log segment,
// so it is limited to about the space that the log reserves for acks.
func (cm *committer) leaseBatchSizeLocked() int64 {
	leasesThatFit := cm.admission.ackReserveLocked() / leaseBytes
	return min(leaseBatch, 1+leasesThatFit)
}

// stageOldLeasesLocked queues one batch of lease records for the log, and makes waiter wait for them. It considers up
// to limit leases that began no later than cutoff, a monotonic time. It reports whether another batch is needed, and
// whether the log was short of space.
func (cm *committer) stageOldLeasesLocked(waiter *commitWaiter, cutoff time.Duration, limit int64) (more, logFull bool) {
	// Log no new leases if they would take the log space that is reserved for acks.
	if !cm.admission.logFitsBodyLocked(limit * leaseBytes) {
		limit = 0
	}

	// Mark the leases that are old enough as changed, so that they get a record.
	minAge := cm.ix.Mono() - cutoff
	moreToMark := cm.ix.AgeLeases(minAge, int(limit))

	// Do this even if limit is 0, because records may be pending from before, such as the end of a logged lease.
	fits := cm.stageLeasesLocked(waiter, leaseBatch)
	more = moreToMark || cm.ix.LeaseChanges() > 0
	logFull = !fits || limit <= 0
	return more, logFull
}

// stageLeasesLocked stages up to limit pending lease records for waiter. It returns false if the log ran out of space.
func (cm *committer) stageLeasesLocked(waiter *commitWaiter, limit int) (fits bool) {
	// The outcome of a delivery must reach the log before the end of its lease. Suppose that a job is to be removed
	// because a newer one has its key. If only the end of its lease survived a crash, the old job would run again.
	if cm.isActiveMasterLocked() {
		cm.stageOutcomesLocked(waiter)
	}

	const recordsPerLease = leaseBytes / bodylessRecordBytes // log space is counted in records without a body
	for range limit {
		hasChanges := cm.ix.LeaseChanges() > 0
		if !hasChanges || !cm.isActiveMasterLocked() {
			break
		}
		if !cm.admission.logFitsRecordsLocked(recordsPerLease) {
			return false
		}

		op := cm.ix.ProposeLease()
		cm.stageForWaiterLocked(waiter, &op, nil)
	}
	return true
}

// stageEndedLeasesLocked stages the lease records that no client waits for, such as those of expired leases. If it has
// staged any, it wakes the timekeeper to commit them.
func (cm *committer) stageEndedLeasesLocked() {
	pendingBefore := cm.ix.LeaseChanges()
	if pendingBefore <= 0 {
		return
	}

	cm.stageLeasesLocked(&cm.systemWaiter, leaseBatch)

	stagedAny := cm.ix.LeaseChanges() < pendingBefore
	if stagedAny {
		cm.wakeTimekeeper.notify()
	}
}

// stageLeaseClockLocked stages a record that saves the lease clock, from which leases continue after a restart, and
// makes waiter wait for it. It does so only if the logged value is at least minAge old and the log has space.
func (cm *committer) stageLeaseClockLocked(waiter *commitWaiter, minAge time.Duration) {
	op, due := cm.ix.ProposeLeaseClock(minAge)
	if due && cm.admission.logFitsRecordsLocked(1) {
		cm.stageForWaiterLocked(waiter, &op, nil)
	}
}

// unlockIndex stages a batch of pending lease records, and releases the index lock, which the caller must hold. Use it
// after a command that may have changed a logged lease or failed an attempt, so that its reply waits for the records.
func (sess *Session) unlockIndex() {
	sess.store.stageLeasesLocked(&sess.pending, leaseBatch)
	sess.store.unlockIndex()
}

// prepareSendLocked marks a reservation as sent to the client. For a lease in a cluster, it leaves that to Commit,
// which must first confirm that this server is still the leader.
func (sess *Session) prepareSendLocked(reservation *queue.Reservation) {
	// The log may still show the message as leased to its previous worker. A crash would then make that worker's
	// receipt valid again, so delay the reply until the staged records are written.
	if sess.store.ix.SupersedesLease(reservation) {
		sess.pending.applyUpTo = sess.store.stagedLSN
	}

	inCluster := sess.store.opts.Consensus != nil
	isLeased := reservation.Deadline() != 0
	if inCluster && isLeased {
		sess.unsentLeases = append(sess.unsentLeases, reservation)
	} else {
		reservation.MarkSent()
	}
}

// confirmLeases marks the session's new leases as sent, or fails if this server is no longer the leader. That settles
// the race with a leadership transfer: either the client gets its leases and the next leader has them, or neither does.
func (sess *Session) confirmLeases() error {
	if len(sess.unsentLeases) == 0 {
		return nil
	}

	sess.store.indexMu.Lock()
	defer sess.store.indexMu.Unlock()
	if !sess.store.isActiveMasterLocked() {
		return fmt.Errorf("%w: %w", ErrUnknownOutcome, ErrDeposed)
	}

	for _, reservation := range sess.unsentLeases {
		reservation.MarkSent()
	}

	clear(sess.unsentLeases)
	sess.unsentLeases = sess.unsentLeases[:0]
	return nil
}

// SaveLeases logs and syncs all leases and delivery counts. Call it at shutdown, before disconnecting the slaves: Close
// then adds no record that they lack.
func (s *Store) SaveLeases() error {
	if err := s.logLeases(anyLeaseAge, minLeaseClockInterval); err != nil {
		return err
	}

	s.lockIndex()
	s.ix.StopLeaseClock()
	if s.isActiveMasterLocked() {
		// Stage records for all delivery counts that exist only in memory.
		for _, op := range s.ix.ProposeCounts(math.MaxInt) {
			s.stageSystemLocked(&op)
		}
	}
	s.unlockIndex()

	if err := s.flush(); err != nil {
		return err
	}
	return s.Sync()
}

// prepareLeaseTransfer writes the current leases to the log before the store closes or another server takes over.
// suspendLeasesLocked logs the rest later, but holds the index lock and so cannot extend the log if they need more
// space.
func (cm *committer) prepareLeaseTransfer() {
	if err := cm.logLeases(anyLeaseAge, leaseClockEvery); err != nil {
		cm.log.Warn("cannot save all leases: some reserved messages may be redelivered", "err", err)
	}
}

// suspendLeasesLocked stages the records of the remaining leases, so that the next master can resume all of them. The
// store must stop leading before the index lock is released.
func (cm *committer) suspendLeasesLocked() {
	// Take back the leases that no client has received, which the next master must not inherit.
	for _, unsent := range cm.ix.BeginTransfer() {
		cm.ix.Undeliver(unsent)
	}

	// Mark all other leases for logging. Stage their records, and the time from which they will continue.
	cm.ix.AgeLeases(anyLeaseAge, math.MaxInt)
	cm.stageLeasesLocked(&cm.systemWaiter, math.MaxInt)
	cm.stageLeaseClockLocked(&cm.systemWaiter, minLeaseClockInterval)
	cm.ix.SuspendLeases()
}

// resumeLeases restores the leases that are saved in the log, so that workers keep their jobs across a restart or a
// failover. It runs before the store serves clients as a master. Except during recovery, the caller must hold roleMu.
func (s *Store) resumeLeases() {
	// Reset the statistics by job class, which lack the jobs that a former master has seen.
	s.Classes().Restart()

	leases := s.beginResumingLeases()
	if leases.Left() == 0 {
		return
	}

	for leases.Left() > 0 {
		s.resumeLeaseBatch(leases)
		if s.Err() != nil { // the remaining rows may be unreadable
			return
		}
	}

	// While a job with a key was running, a producer may have superseded it by enqueuing another with the same key.
	for _, reservation := range leases.Keyed() {
		if err := s.markIfSuperseded(leases, reservation); err != nil {
			_ = s.failUnlessCorrupt(err)
		}
	}

	s.classifyResumed()             // reads the bodies to find their job classes
	s.checkpointer.file.DropPages() // frees the memory that these reads have mapped
}

// beginResumingLeases restarts the lease clock, and returns the logged leases, which have yet to be resumed.
func (s *Store) beginResumingLeases() *queue.LeaseResumer {
	s.lockIndex()
	leases := s.ix.ResumeLeases()
	s.unlockIndexWithoutStaging()
	return leases
}

// unlockIndexWithoutStaging releases the index lock while leases are being resumed. unlockIndex could stage records,
// but a new master's first record must be the one that starts its epoch.
func (s *Store) unlockIndexWithoutStaging() { s.indexMu.Unlock() }

// resumeLeaseBatch resumes up to leaseBatch leases, after reading those of their messages that are only in the tree.
func (s *Store) resumeLeaseBatch(leases *queue.LeaseResumer) {
	s.indexMu.Lock()
	cold := leases.Cold(leaseBatch)
	version := s.treeVersionLocked()
	s.indexMu.Unlock()

	rows, err := s.checkpointer.file.LeasedRows(cold)
	if err != nil {
		_ = s.failUnlessCorrupt(err)
	}

	// Unlike the plain lock above, lockIndex also updates the index's clock.
	s.lockIndex()
	if !s.treeUnchangedLocked(version) {
		rows = nil // out of date; Resume stops at the first lease that needs a row, and the next batch retries it
	}
	leases.Resume(leaseBatch, rows)
	s.unlockIndexWithoutStaging() // a new master's first record must be the one that starts its epoch
}

// markIfSuperseded checks, after a restart or failover, whether a producer has replaced a running job by enqueuing a
// newer one with the same key. If so, it marks the reservation, so that the old job is not retried.
//
// It cannot use lockAndFindKey, which may stage records: see unlockIndexWithoutStaging.
func (s *Store) markIfSuperseded(leases *queue.LeaseResumer, reservation *queue.Reservation) (err error) {
	// FindSuccessor does the marking. If it needs keys from disk first, it sets search.Key and search.From. Read that
	// page of keys without the lock, and try again.
	search := new(keySearch)
	for {
		s.lockIndex()
		search.dropOutdatedPageLocked(reservation.Msg.Queue(), s.committer) // also sets search.queue
		step := leases.FindSuccessor(reservation, &search.KeySearch)
		queueNum := search.queue.Num
		s.unlockIndexWithoutStaging()
		if step != queue.KeyReadPage {
			return nil
		}

		search.Page, err = s.checkpointer.file.ReadKey(queueNum, search.Key, search.From)
		if err != nil {
			return err
		}
	}
}

// receiptGap returns how many receipts to skip when the log may lack its last records, and with them receipts that
// workers hold. It is random because several servers may continue from the same position, and small enough for receipts
// to stay exact as JSON numbers.
func receiptGap() uint64 {
	const (
		minGap      = 1 << 32
		randomRange = 1 << 36
	)
	return minGap + rand.Uint64N(randomRange)
}

// SkipReceipts advances the receipt numbers past those that lost log records may have issued, so that none is used
// twice. Call it after a repair, before the store serves clients.
func (s *Store) SkipReceipts() error {
	s.lockIndex()
	if s.isActiveMasterLocked() {
		s.ix.SkipReceipts(receiptGap())
		s.replenishReceiptsLocked()
	}
	s.unlockIndex()

	return s.flush()
}
