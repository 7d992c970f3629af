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
)

// leaseLoop logs leases as they age. It sleeps while there are none.
func (c *committer) leaseLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.wakeLeases:
		}
		for ran := time.Duration(0); c.watchLeases(); ran += leaseLogEvery {
			select {
			case <-ctx.Done():
				return
			case <-time.After(leaseLogEvery):
			}
			// The clock is logged more often at first, so that leases expire even if the server keeps crashing.
			_ = c.logLeases(leaseLogAge, min(max(ran/2, leaseLogAge), leaseClockEvery)) // on a full disk, the next round tries again
		}
	}
}

// watchLeases reports whether leaseLoop has work, and so will keep advancing the leaseTime.
func (c *committer) watchLeases() bool {
	c.lockIndex()
	defer c.mu.Unlock()
	c.leases.watched = c.hasLeasesLocked()
	return c.leases.watched
}

func (c *committer) hasLeases() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.hasLeasesLocked()
}

// hasLeasesLocked reports whether this store is the master, and has running leases or lease changes to log.
func (c *committer) hasLeasesLocked() bool {
	_, some := c.ix.NextLease()
	return c.leadsLocked() && (some || c.ix.LeaseChanges() > 0)
}

// leadsLocked reports whether the store is an open master or leader whose log works.
func (c *committer) leadsLocked() bool { return c.err == nil && !c.closed && c.master == "" }

// logLeases commits the leases that are at least age old, and the lease clock if its logged value is at least clockAge
// old.
func (c *committer) logLeases(age, clockAge time.Duration) error {
	if !c.hasLeases() {
		return nil
	}

	w := commitWaiter{wake: make(chan struct{}, 1)}
	_, begin := c.clock()
	for {
		c.lockIndex()
		if !c.leadsLocked() {
			c.unlockIndex()
			return nil
		}

		// New leases leave the room that is reserved for acks. Their age is as of begin, so that later ones can't
		// prolong the loop.
		n := min(leaseBatch, 1+c.admission.ackReserveLocked()/leaseBytes)
		need := n * leaseBytes
		if !c.admission.bodyFitsLocked(need) {
			n = 0
		}

		more := c.ix.AgeLeases(age+c.ix.Mono()-begin, int(n))
		fits := c.stageLeasesLocked(&w, leaseBatch) && n > 0
		more = more || c.ix.LeaseChanges() > 0
		if w.applied == 0 { // otherwise a lease record has just logged the clock
			c.stageLeaseClockLocked(&w, clockAge)
		}
		c.unlockIndex()

		if !more {
			return c.commit(&w)
		}
		if !fits {
			if err := c.makeLogSpace(need); err != nil {
				return err
			}
		}
	}
}

// stageLeasesLocked stages up to limit pending lease records for w. It returns false if the log ran out of room.
// Outcomes come first, or a crash could leave a superseded message without its lease.
func (c *committer) stageLeasesLocked(w *commitWaiter, limit int) (fits bool) {
	if c.leadsLocked() {
		c.stageOutcomesLocked(w)
	}
	for ; limit > 0 && c.ix.LeaseChanges() > 0 && c.leadsLocked(); limit-- {
		if !c.admission.acksFitLocked(leaseBytes / ackBytes) {
			return false
		}
		op := c.ix.ProposeLease()
		c.stageForLocked(w, &op, nil)
	}
	return true
}

// stageEndedLeasesLocked stages the lease records that no client waits for, such as those of lapses.
func (c *committer) stageEndedLeasesLocked() {
	if n := c.ix.LeaseChanges(); n > 0 {
		c.stageLeasesLocked(&c.system, leaseBatch)
		if c.ix.LeaseChanges() < n {
			c.wakeTimer.set()
		}
	}
}

// stageLeaseClockLocked stages a record of the lease clock for w, if its logged value is at least age old and the log
// has space.
func (c *committer) stageLeaseClockLocked(w *commitWaiter, age time.Duration) {
	if op, due := c.ix.ProposeLeaseClock(age); due && c.admission.acksFitLocked(1) {
		c.stageForLocked(w, &op, nil)
	}
}

// unlockIndex is committer.unlockIndex for a command that may have changed a logged lease or failed an attempt: its
// response waits for the records. The caller must hold the index lock.
func (c *Session) unlockIndex() {
	c.s.stageLeasesLocked(&c.pending, leaseBatch)
	c.s.unlockIndex()
}

// sendLocked prepares to send r to the client. In a cluster, that happens only if Commit confirms the leadership.
func (c *Session) sendLocked(r *queue.Reservation) {
	if c.s.ix.SupersedesLease(r) { // a crash must not make the old receipt valid again
		c.pending.applied = c.s.staged
	}
	if c.s.opts.Consensus != nil && r.Deadline() != 0 {
		c.unsent = append(c.unsent, r)
	} else {
		r.MarkSent()
	}
}

// confirmLeases marks the session's new leases as sent, or fails if this server is no longer the leader. That settles
// the race with a leadership transfer: either the client gets its leases and the next leader has them, or neither does.
func (c *Session) confirmLeases() error {
	if len(c.unsent) == 0 {
		return nil
	}
	c.s.mu.Lock()
	defer c.s.mu.Unlock()
	if !c.s.leadsLocked() {
		return fmt.Errorf("%w: %w", ErrUnknownOutcome, ErrDeposed)
	}
	for _, r := range c.unsent {
		r.MarkSent()
	}
	clear(c.unsent)
	c.unsent = c.unsent[:0]
	return nil
}

// SaveLeases logs and syncs all leases and delivery counts. Call it at shutdown, before disconnecting the slaves: Close
// then adds no record that they lack.
func (s *Store) SaveLeases() error {
	if err := s.logLeases(0, time.Millisecond); err != nil {
		return err
	}
	s.lockIndex()
	s.ix.StopLeaseClock()
	if s.leadsLocked() {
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

// prepareLeaseTransfer logs the bulk of the leases while the log can still be extended, which suspendLeasesLocked can't
// do.
func (c *committer) prepareLeaseTransfer() {
	if err := c.logLeases(0, leaseClockEvery); err != nil {
		c.log.Warn("cannot save all leases: some reserved messages may be redelivered", "err", err)
	}
}

// suspendLeasesLocked stages the records of the remaining leases, so that the next master can resume all of them. The
// store must stop leading before the index lock is released. Before format 3, it does nothing.
func (c *committer) suspendLeasesLocked() {
	if c.ix.Format() < queue.Format3 {
		return
	}
	for _, r := range c.ix.BeginHandover() {
		c.ix.Undeliver(r)
	}
	c.ix.AgeLeases(0, math.MaxInt)
	c.stageLeasesLocked(&c.system, math.MaxInt)
	c.stageLeaseClockLocked(&c.system, time.Millisecond)
	c.ix.SuspendLeases()
}

// resumeLeases reserves the messages of the logged leases, before the store serves clients as a master. Except during
// recovery, the caller must hold roleMu.
func (s *Store) resumeLeases() {
	s.Classes().Restart()
	s.lockIndex()
	leases := s.ix.ResumeLeases()
	s.mu.Unlock()
	if leases.Left() == 0 {
		return
	}

	for leases.Left() > 0 {
		s.mu.Lock()
		cold := leases.Cold(leaseBatch)
		read := s.beginTreeReadLocked()
		s.mu.Unlock()

		rows, err := s.checkpointer.file.LeasedRows(cold)
		if err != nil {
			_ = s.noteCorruption(err)
		}

		s.lockIndex()
		if !read.validLocked(s.committer) {
			rows = nil // out of date
		}
		leases.Resume(leaseBatch, rows)
		s.mu.Unlock() // not unlockIndex: no record may precede that of a new epoch
	}

	for _, r := range leases.Keyed() {
		if err := s.findSuccessor(leases, r); err != nil {
			_ = s.noteCorruption(err)
		}
	}

	s.classifyResumed()
	s.checkpointer.file.DropPages()
}

// findSuccessor finds out whether a resumed reservation is superseded. Unlike lockForKey, it stages no record.
func (s *Store) findSuccessor(leases *queue.LeaseResumer, r *queue.Reservation) (err error) {
	for k := new(keySearch); err == nil; {
		s.lockIndex()
		k.dropOutdatedLocked(r.Msg.Queue(), s.committer)
		step := leases.FindSuccessor(r, &k.KeySearch)
		num := k.queue.Num
		s.mu.Unlock()
		if step != queue.KeyReadPage {
			break
		}
		k.Page, err = s.checkpointer.file.ReadKey(num, k.Key, k.From)
	}
	return err
}

// receiptGap returns how many receipts to skip when the log may lack its last records, and with them receipts that
// workers hold. It is random because several servers may continue from the same position, and small enough for receipts
// to stay exact as JSON numbers.
func receiptGap() uint64 { return 1<<32 + rand.Uint64N(1<<36) }

// SkipReceipts avoids the receipts that lost records may have issued. Call it after a repair, before the store serves
// clients.
func (s *Store) SkipReceipts() error {
	s.lockIndex()
	if s.leadsLocked() {
		s.ix.SkipReceipts(receiptGap())
		s.receiptsLocked()
	}
	s.unlockIndex()
	return s.flush()
}
