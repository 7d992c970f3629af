package storage

import (
	"cmp"
	"context"
	"math"
	"time"

	"qserver/storage/checkpoint"
	"qserver/storage/queue"
)

// count returns the number of selected messages. For dead letters, it also fixes the cutoff of sel if that is unset, so
// that a later action excludes the messages that die after the count.
func (s *Store) count(ctx context.Context, sel *selection) (int64, error) {
	if sel.state == Reserved {
		return s.countReserved(ctx, sel)
	}

	if err := s.checkSelectable(sel); err != nil {
		return 0, err
	}

	// The count reads from disk, so write the queue's recent changes there first.
	queueNum, err := s.checkpointForSearch([]byte(sel.queue), lanes[sel.state])
	if err != nil {
		return 0, err
	}

	if sel.state == Dead && sel.cutoff.deathLSN == noCutoff.deathLSN {
		sel.cutoff.deathLSN = s.checkpointer.treeLSN()
	}
	return s.countRows(ctx, sel, queueNum)
}

// checkSelectable returns an error if sel selects the waiting messages of a stopped queue. Those that come due stay
// among the delayed rows, where a selection would miss them or wait for them.
func (s *Store) checkSelectable(sel *selection) error {
	if sel.state == Dead {
		return nil
	}

	s.indexMu.Lock()
	q := s.existingQueueLocked([]byte(sel.queue))
	s.indexMu.Unlock()
	return s.checkNotStopped(q)
}

// countReserved counts the reserved messages that sel selects, in batches. It also records each batch in the optional
// statistics of sel, and stops with an error if those have used up their read budget.
func (s *Store) countReserved(ctx context.Context, sel *selection) (count int64, err error) {
	var cursor uint64
	for {
		query := sel.prepareReservedQuery(cursor)
		found, searchErr := s.searchReserved([]byte(sel.queue), query)

		// Even a failed search may have found some messages.
		count += int64(len(found.messages))
		budgetErr := s.recordReservedBatch(sel, found)
		if err := cmp.Or(searchErr, ctx.Err(), budgetErr); err != nil {
			return count, err
		}

		if done := found.next == 0; done {
			return count, nil
		}
		cursor = found.next
	}
}

// recordReservedBatch adds a batch of reserved messages to the optional statistics of sel. It returns
// errScanLimitReached if more batches follow, but the tally of job classes may read no more.
func (s *Store) recordReservedBatch(sel *selection, found reservedResult) error {
	sel.tallyReserved(found.messages)
	s.tallyUnreadableBodies(sel, Reserved)
	sel.previewTally.reportProgress(found.searched)

	done := found.next == 0
	return sel.classTally.spendBudget(found.searched, found.bytesSearched, done)
}

// prepareReservedQuery begins the batch of a count that starts at the receipt from, and returns its query.
func (sel *selection) prepareReservedQuery(from uint64) reservedQuery {
	query := sel.reservedQuery(from, messagesPerStep)
	query.maxBytes = pageBytes
	query.maxBody = sel.beginSearch(Reserved) // 0 unless a preview still needs samples
	query.loadBodies = query.loadBodies || query.maxBody > 0
	return query
}

// tallyReserved adds messages to sel's tally of job classes and to its preview, if it has those.
func (sel *selection) tallyReserved(messages []reservedMessage) {
	for i := range messages {
		reserved := &messages[i]
		sel.classTally.add(reserved.row.ID)
		if sel.previewTally != nil {
			sel.previewTally.add(Reserved, &reserved.row, func() WorkerInfo { return reserved.holder })
		}
	}
}

// countRows counts the messages that sel selects among the tree's rows for the queue queueNum. It also adds them to
// sel's list of IDs, its tally of job classes and its preview, if it has those.
func (s *Store) countRows(ctx context.Context, sel *selection, queueNum uint32) (count int64, err error) {
	if sel.spansStates() && sel.state == Ready {
		return s.countDelayedAndReady(ctx, sel, queueNum)
	}

	query := sel.laneRange(queueNum, startOfLane, s.Now())
	return s.countLane(ctx, sel, query, anyDueTime)
}

// countDelayedAndReady counts the messages of a selection that covers both states. It scans the delayed messages on
// disk first, and then the ready ones. sel.state is Ready, as in every selection of several states.
func (s *Store) countDelayedAndReady(ctx context.Context, sel *selection, queueNum uint32) (int64, error) {
	now := s.Now()
	delayedRange := sel.delayedLaneRange(queueNum, now)
	readyRange := sel.laneRange(queueNum, startOfLane, now)

	delayed, err := s.countLane(ctx, sel, delayedRange, anyDueTime)
	if err != nil {
		return delayed, err
	}

	// Some messages are overdue: they are due, but still stored as delayed. With the filter Live, which selects every
	// state except dead, the first scan has included them.
	if sel.filter.Live {
		ready, err := s.countLane(ctx, sel, readyRange, anyDueTime)
		return delayed + ready, err
	}

	// Otherwise, overdue messages count as ready. Run a checkpoint, so that they are also stored as ready.
	if _, err := s.checkpointForSearch([]byte(sel.queue), queue.LaneReady); err != nil {
		return 0, err
	}

	// Leave out the messages that have come due since now, because they were counted as delayed.
	dueBefore := now.UnixMilli() + 1
	ready, err := s.countLane(ctx, sel, readyRange, dueBefore)
	return delayed + ready, err
}

// delayedLaneRange returns the query that finds the delayed messages of a selection that spans several states.
func (sel *selection) delayedLaneRange(queueNum uint32, now time.Time) checkpoint.LaneRange {
	delayed := *sel
	delayed.state = Delayed
	delayed.includeOverdue = sel.includeOverdue || sel.listing != nil // the list prevents counting them twice
	return delayed.laneRange(queueNum, startOfLane, now)
}

// anyDueTime makes countLane count rows whenever they are due.
const anyDueTime int64 = math.MaxInt64

// countLane counts the selected messages that query finds on disk, and records each in the optional ID lists and
// statistics of sel. scan holds the index lock during the callback.
//
// A message can become ready after it was counted as delayed. To count it once, countLane leaves out the IDs in
// sel.listing or, without that list, the messages due at or after dueBefore.
func (s *Store) countLane(
	ctx context.Context, sel *selection, query checkpoint.LaneRange, dueBefore int64,
) (count int64, err error) {
	err = s.scan(ctx, sel, query, func(row *queue.Row) {
		if sel.listing.has(row.ID) {
			return // already counted
		}
		if sel.listing == nil && row.Due >= dueBefore {
			return // counted as delayed, judging by its due time
		}

		count++
		sel.addToListing(row.ID)
		sel.skipped.remove(row.ID)
		sel.classTally.add(row.ID)
		s.previewRowLocked(sel, stateOf(query.Lane), row)
	})
	return count, err
}

// addToListing adds an ID to sel.listing, if any. To bound the memory, it abandons the whole list once that is full.
func (sel *selection) addToListing(id uint64) {
	if len(sel.listing) == idEntriesKept {
		sel.listing = nil
	}
	if sel.listing != nil {
		sel.listing.add(id)
	}
}

// countAndList counts the selected messages, and narrows sel so that a later action applies only to those. For example,
// a delete of delayed messages must spare a job that was running during the count, and has since become a retry.
//
// If messages can begin to match like that, it remembers the counted IDs. If there are too many, the action instead
// goes by the time of the count, and excludes the messages that were reserved then.
func (s *Store) countAndList(ctx context.Context, sel *selection) (int64, error) {
	if sel.needsList() {
		sel.listing = idSet{}                 // s.count adds each counted ID, or sets it to nil if too many
		sel.skipped = s.runningIDs(sel.queue) // the reserved IDs; s.count removes those that it counts
	}
	count, err := s.count(ctx, sel)

	// Move both sets to the fields that restrict later searches.
	sel.countedIDs = sel.listing
	sel.runningIDs = sel.skipped
	sel.listing = nil
	sel.skipped = nil

	sel.countedAtMS = s.Now().UnixMilli()
	return count, err
}

// needsList reports whether a count must remember the IDs that it counted. It must if an old message can begin to match
// later, because it comes due, fails or is updated by job key.
func (sel *selection) needsList() bool {
	if !sel.selectsWaiting() {
		return false
	}
	if !sel.filter.Live {
		return true // a message can enter the selected state
	}

	// All live states are selected, so only a new body or failure matters. For a group or ID, the cutoff is enough.
	return sel.filter.readsBodies() || sel.filter.testsFailure()
}

// scan searches the range r on disk in batches, and calls use, with the index locked, for each message that it finds.
// r must have been built from sel.
//
// It also records each batch in the optional statistics of sel. It stops with an error if ctx ends, or if a count by
// job class (sel.classTally) reaches its limit on the rows or bytes to read.
func (s *Store) scan(ctx context.Context, sel *selection, r checkpoint.LaneRange, use func(row *queue.Row)) error {
	if sel.classTally != nil {
		r.Match = sel.classTally.wrapMatch(r.Match) // also notes the job class of each match, for the statistics
	}

	for {
		query := sel.prepareScanQuery(r) // r, limited to one batch
		found, searchErr := s.scanBatch(sel, query, use)

		// Even a failed search may have found some messages.
		budgetErr := s.recordScanBatch(sel, stateOf(r.Lane), found)
		if err := cmp.Or(searchErr, ctx.Err(), budgetErr); err != nil {
			return err
		}

		if found.Done {
			return nil
		}
		r.From = found.Next
	}
}

// prepareScanQuery begins a batch of a scan, and returns query with the limits for that batch.
func (sel *selection) prepareScanQuery(query checkpoint.LaneRange) checkpoint.LaneRange {
	query.Rows = messagesPerStep
	query.Bytes = pageBytes
	query.MaxSearched = sel.maxSearched()
	query.Cut = sel.beginSearch(stateOf(query.Lane)) // bytes per body: 0 unless a preview still needs samples
	return query
}

// recordScanBatch adds what a batch has read, or failed to read, to the optional statistics of sel. It returns
// errScanLimitReached if more batches follow, but the tally of job classes may read no more.
func (s *Store) recordScanBatch(sel *selection, state MessageState, found checkpoint.Found) error {
	sel.findings.noteCorrupt(found.Corrupt)
	s.tallyUnreadableBodies(sel, state)
	sel.previewTally.reportProgress(found.Searched)
	return sel.classTally.spendBudget(found.Searched, found.Looked, found.Done)
}

// scanBatch reads one batch of query's results from disk, and calls use for each message that is still in the state in
// which it was stored. The filter Live spans several states, so with it only purged messages are left out.
func (s *Store) scanBatch(
	sel *selection, query checkpoint.LaneRange, use func(row *queue.Row),
) (checkpoint.Found, error) {
	found, versionAtRead, err := s.searchQueue([]byte(sel.queue), query, &sel.filter)
	if err != nil {
		return found, err
	}

	if sel.filter.Live {
		s.eachUnpurged(sel.queue, found.Rows, use)
		return found, nil
	}
	return found, s.eachStillInState([]byte(sel.queue), query, found, versionAtRead, use)
}

// eachUnpurged calls use, with the index locked, for each row that no purge of the named queue has removed. It accepts
// rows that have changed since the checkpoint, so that a count includes the messages that workers keep retrying.
func (s *Store) eachUnpurged(name string, rows []queue.Row, use func(row *queue.Row)) {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	q := s.existingQueueLocked([]byte(name))
	if q == nil {
		return
	}

	for i := range rows {
		// A purge removes all IDs up to PurgedID. Stamp is the row's ID, or the newer one that a redrive gave it.
		if rows[i].Stamp() > q.PurgedID() {
			use(&rows[i])
		}
	}
}

// awaitDue waits until the selected delayed messages that are due by now are stored as ready on disk, so that a search
// of the ready messages finds them. Such a message becomes ready in memory first, and on disk with a later checkpoint.
func (s *Store) awaitDue(ctx context.Context, sel selection) error {
	// Bring the delayed messages on disk up to date, because the wait reads them to learn which are overdue.
	queueNum, err := s.checkpointForSearch([]byte(sel.queue), queue.LaneDelayed)
	if err != nil {
		return err
	}
	if err := s.pollUntilNoneOverdue(ctx, sel, queueNum); err != nil {
		return err
	}

	// Now bring the ready messages on disk up to date. A concurrent checkpoint may have taken on part of that work.
	if _, err := s.checkpointForSearch([]byte(sel.queue), queue.LaneReady); err != nil {
		return err
	}
	return s.awaitConcurrentCheckpoint()
}

// awaitConcurrentCheckpoint waits for the running checkpoint, if any. Checkpoints run one at a time, so it does that by
// running one without new records.
func (s *Store) awaitConcurrentCheckpoint() error {
	const noNewRecords = 0
	_, err := s.checkpointer.checkpointBatch(noNewRecords)
	return err
}

// pollUntilNoneOverdue waits until the timer goroutine has made ready all the selected messages that are due by now. It
// fails if the store stops accepting changes, or the queue is stopped.
func (s *Store) pollUntilNoneOverdue(ctx context.Context, sel selection, queueNum uint32) error {
	// Delayed rows are ordered by due time, so the overdue ones reach from the start up to now.
	sel.state = Delayed
	sel.includeOverdue = true
	overdue := sel.laneRange(queueNum, startOfLane, s.Now())
	overdue.Until = uint64(s.Now().UnixMilli())

	for {
		s.indexMu.Lock()
		storeErr := s.checkAcceptsChangesLocked()
		s.indexMu.Unlock()

		stillDelayed := false
		scanErr := s.scan(ctx, &sel, overdue, func(*queue.Row) { stillDelayed = true })
		if storeErr != nil {
			return storeErr
		}
		if scanErr != nil {
			return scanErr
		}

		if !stillDelayed {
			return nil
		}
		if err := s.checkSelectable(&sel); err != nil {
			return err
		}
		time.Sleep(50 * time.Millisecond) // the timekeeper is behind
	}
}
