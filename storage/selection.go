package storage

import (
	"cmp"
	"context"
	"hash/maphash"
	"math"
	"math/bits"
	"sync/atomic"
	"time"

	"qserver/internal/jobinfo"
	"qserver/storage/checkpoint"
	"qserver/storage/queue"
	"qserver/storage/settings"
)

// selection describes the messages that a listing, a count or a bulk action applies to. Its methods take no lock.
type selection struct {
	queue  string
	state  MessageState
	filter MessageFilter
	ids    map[uint64]bool           // the filter's IDs; nil: all
	match  func(row *queue.Row) bool // the filter's conditions other than IDs; nil: all

	cutoff           cutoff
	countedAtMS      int64               // see ActionRequest.SelectedMS
	countedIDs       idSet               // the IDs that countAndList found, in memory only; nil: not listed
	runningIDs       idSet               // the IDs that countAndList left out as reserved; they matter only without countedIDs
	spared           map[uint64]bool     // IDs that were updated by job key before a delete was decided
	includeOverdue   bool                // include delayed messages that are due, but not ready yet
	exceptGroupLimit settings.GroupLimit // if set, selects only grouped messages with a different limit

	// A count fills those of the following that are set.
	classTally   *classTally     // the job classes of the counted messages
	previewTally *previewTally   // their states and some samples; needs findings
	findings     *findings       // see enableMatchDetails
	listing      idSet           // their IDs; dropped when it outgrows idEntriesKept
	skipped      idSet           // the reserved IDs, from which it removes those that it counts after all
	uncounted    map[uint64]bool // the IDs that only the list in countedIDs excludes
}

// cutoff excludes what came after a selection was made. Each field is the last value that is included.
type cutoff struct {
	arrival  uint64 // for ready and delayed messages; see selection.arrival
	receipt  uint64 // for reserved messages
	deathLSN uint64 // for dead letters
}

var noCutoff = cutoff{math.MaxUint64, math.MaxUint64, math.MaxUint64}

// forState returns the upper bound that excludes messages which entered this state after the selection was made. Each
// state numbers its messages in its own way. A stored action keeps only the bound for its state.
func (c *cutoff) forState(state MessageState) *uint64 {
	switch state {
	case Reserved:
		return &c.receipt
	case Dead:
		return &c.deathLSN
	}
	return &c.arrival
}

// idSet is a sparse bitmap, with one word for 64 consecutive IDs.
type idSet map[uint64]uint64

func (s idSet) add(id uint64)      { s[id/64] |= 1 << (id % 64) }
func (s idSet) has(id uint64) bool { return s[id/64]&(1<<(id%64)) != 0 }

func (s idSet) remove(id uint64) {
	if s.has(id) {
		s[id/64] &^= 1 << (id % 64)
	}
}

// list returns the IDs in no order, or nil if s is nil or has more than limit.
//
// s is a bitmap: bit b of s[i] stands for the ID i*64 + b.
func (s idSet) list(limit int) (ids []uint64) {
	if s == nil {
		return nil
	}

	ids = []uint64{}
	for wordIndex, word := range s {
		for ; word != 0; word &= word - 1 { // clears the lowest set bit
			ids = append(ids, wordIndex*64+uint64(bits.TrailingZeros64(word)))
		}
		if len(ids) > limit {
			return nil
		}
	}
	return ids
}

// newSelection selects the messages that match f, whenever they arrive.
func newSelection(name string, state MessageState, f MessageFilter) selection {
	return selection{
		queue:          name,
		state:          state,
		filter:         f,
		ids:            f.ids(),
		match:          f.match(nil), // builds the predicate, without a callback for unreadable bodies
		cutoff:         noCutoff,
		includeOverdue: f.Live, // Live covers both delayed and ready messages, and so those in between
	}
}

// selectsWaiting reports whether the selection is of waiting messages: ready or delayed ones.
func (sel *selection) selectsWaiting() bool { return sel.state == Ready || sel.state == Delayed }

// arrival orders waiting messages by when they were enqueued, redriven or sent to the back. A selection of several
// states follows a message through its retries.
func (sel *selection) arrival(row *queue.Row) uint64 {
	if sel.spansStates() {
		return row.Stamp()
	}
	return max(row.Stamp(), row.Position())
}

// spansStates reports whether the selection covers more than one state.
func (sel *selection) spansStates() bool { return sel.filter.AndDelayed || sel.filter.Live }

// states returns the states that the selection covers.
func (sel *selection) states() []MessageState {
	switch {
	case sel.state == Ready && sel.filter.Live:
		return []MessageState{Ready, Delayed, Reserved}
	case sel.state == Ready && sel.filter.AndDelayed:
		return []MessageState{Ready, Delayed}
	}
	return []MessageState{sel.state}
}

// selectsAllLive reports whether the selection is of all live messages.
func (sel *selection) selectsAllLive() bool {
	return sel.filter.Live && sel.match == nil && sel.ids == nil
}

// limitToExistingLocked limits sel to the messages or reservations that exist now. The cutoff for dead letters comes
// from count.
func (s *Store) limitToExistingLocked(sel *selection) {
	sel.cutoff.arrival, sel.cutoff.receipt = s.ix.Latest()
}

// covers reports whether a waiting message in the selection's queue and state is selected.
//
// After a count, only the counted messages are. A message that is excluded only because the count did not list it is
// added to sel.uncounted, if that is set.
func (sel *selection) covers(row *queue.Row) bool {
	hasGroup := row.More != nil && row.More.GroupName != ""
	switch {
	case sel.exceptGroupLimit != 0 && (!hasGroup || row.More.GroupLimit == sel.exceptGroupLimit):
		return false
	case sel.arrival(row) > sel.cutoff.arrival, sel.spared[row.ID]: // arrived or updated too late
		return false
	case sel.ids != nil && !sel.ids[row.ID]: // not among the requested IDs
		return false
	case sel.match != nil && !sel.match(row):
		return false
	case sel.countedIDs == nil: // without a list, infer whether it was counted
		return !sel.runningIDs.has(row.ID) && sel.coversByTime(row)
	case sel.countedIDs.has(row.ID):
		return true
	}

	if sel.uncounted != nil && sel.coversByTime(row) {
		sel.uncounted[row.ID] = true
	}
	return false
}

// coversByTime reports whether row was already in the selected state when the messages were counted, judging by when it
// came due or last failed. It is always true if there was no count, or if a change of state does not matter because sel
// names IDs or spans several states.
func (sel *selection) coversByTime(row *queue.Row) bool {
	switch {
	case sel.countedAtMS == 0, sel.ids != nil, sel.spansStates():
		return true
	case sel.state == Ready:
		return row.Due <= sel.countedAtMS
	}
	return row.More == nil || int64(row.More.Last)*1000 <= sel.countedAtMS // Last: its last attempt, in Unix seconds
}

// maxParsedRows replaces checkpoint.SearchRows for a search that parses bodies, because other searches wait for it.
const maxParsedRows = 10_000

// maxParsedBytes replaces checkpoint.SearchBytes for MessageFilter.Search, which parses whole bodies.
// lockAndRefreshRows must be able to parse the matches again between two checkpoints.
const maxParsedBytes = 4 << 20

// rememberLargeMatch wraps check with a cache of the last large body that matched.
//
// A matching row is checked again whenever a checkpoint has run since it was read. Parsing a large body can outlast the
// interval between checkpoints, so without the cache that might never end. One entry is enough, because each step of a
// search reads at most one such body.
func rememberLargeMatch(check func(body []byte, flags uint32) jobinfo.Result) func([]byte, uint32) jobinfo.Result {
	seed := maphash.MakeSeed()
	var last atomic.Uint64
	return func(body []byte, flags uint32) jobinfo.Result {
		if len(body) < maxParsedBytes {
			return check(body, flags)
		}

		hash := maphash.Bytes(seed, body) ^ uint64(flags)
		if hash == last.Load() {
			return jobinfo.Result{Matched: true}
		}

		result := check(body, flags)
		if result.Matched {
			last.Store(hash)
		}
		return result
	}
}

// maxSearched returns how many messages the next search may read.
func (sel *selection) maxSearched() int64 {
	switch {
	case sel.classTally != nil: // a count by job class has a budget, but must always make progress
		return max(1, min(sel.classTally.rowsLeft, maxParsedRows))
	case sel.filter.parsesBodies():
		return maxParsedRows
	}
	return checkpoint.SearchRows
}

// laneRange returns the query that finds the selected messages on disk, starting at the sort key `from`. It covers one
// lane: a queue's ready, delayed or dead messages. The caller sets the limits on what is returned.
func (sel *selection) laneRange(queueNum uint32, from checkpoint.Place, now time.Time) checkpoint.LaneRange {
	r := checkpoint.LaneRange{
		Queue:       queueNum,
		Lane:        lanes[sel.state],
		From:        from,
		Until:       math.MaxUint64,
		IDs:         sel.ids,
		MaxSearched: sel.maxSearched(), // in rows
	}
	if sel.filter.Search != "" {
		r.MaxLooked = maxParsedBytes // a text search parses whole bodies, so it may read fewer bytes at a time
	}

	// Dead letters are sorted by the LSN of their death. Ending the range excludes those that died after the selection
	// was made, which leaves only the user's filter to check.
	if sel.state == Dead {
		r.Until = sel.cutoff.deathLSN
		r.Match = sel.match
		return r
	}

	// For the others, check each message in full: the user's filter, its ID and when it arrived.
	r.Match = sel.covers
	if sel.prefersScanToIDLookups() {
		r.IDs = nil // sel.covers still checks them
	}

	switch {
	case sel.state == Delayed && !sel.includeOverdue && from == startOfLane:
		r.From = firstKeyDueAfter(now)
	case sel.state == Ready && sel.filter.GroupName != "":
		r = narrowRangeToGroup(r, sel.filter.GroupName)
	}
	return r
}

// startOfLane is the lowest sort key of any lane.
var startOfLane checkpoint.Place

// firstKeyDueAfter returns the lowest sort key that a delayed message can have if it is due after t.
func firstKeyDueAfter(t time.Time) checkpoint.Place {
	return checkpoint.Place{Order: uint64(t.UnixMilli()) + 1}
}

// narrowRangeToGroup limits a range of ready messages to one message group, whose sort keys (Order) are adjacent. r
// must have no upper bound yet. Its start is kept if an earlier batch has already advanced it into the group.
func narrowRangeToGroup(r checkpoint.LaneRange, groupName string) checkpoint.LaneRange {
	group := keyRangeOfGroup(queue.HashGroup(groupName))
	r.Until = group.Until
	if r.From.Order < group.From {
		r.From = checkpoint.Place{Order: group.From}
	}
	return r
}

// prefersScanToIDLookups reports whether sel is for a bulk action on more IDs than fit in one batch. Every batch would
// look up all of the IDs again, so it is cheaper to scan the lane.
func (sel *selection) prefersScanToIDLookups() bool {
	forBulkAction := sel.countedAtMS != 0 // set by the count that precedes the action
	return forBulkAction && len(sel.ids) > messagesPerStep
}

// reservedQuery returns the parameters with which searchReserved finds up to rows selected reservations, starting at
// the receipt from.
func (sel *selection) reservedQuery(from uint64, rows int) reservedQuery {
	r := reservedQuery{
		firstReceipt: from,
		lastReceipt:  sel.cutoff.receipt,
		ids:          sel.ids,
		match:        sel.match,
		loadBodies:   sel.filter.readsBodies(),
		maxMessages:  rows,
		maxBytes:     math.MaxInt,
		maxSearched:  sel.maxSearched(),
	}
	if sel.classTally != nil {
		r.match, r.loadBodies = sel.classTally.wrapMatch(r.match), true
	}
	return r
}

// count returns the number of selected messages. For dead letters, it also fixes the cutoff of sel if that is unset, so
// that a later action excludes the messages that die after the count.
func (s *Store) count(ctx context.Context, sel *selection) (int64, error) {
	if sel.state == Reserved {
		return s.countReserved(ctx, sel)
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

// countReserved counts the reserved messages that sel selects, in batches. It also records each batch in the optional
// statistics of sel, and stops with an error if those have used up their read budget.
func (s *Store) countReserved(ctx context.Context, sel *selection) (n int64, err error) {
	var cursor uint64
	for {
		query := sel.prepareReservedQuery(cursor)
		found, searchErr := s.searchReserved([]byte(sel.queue), query)

		// Even a failed search may have found some messages.
		n += int64(len(found.messages))
		budgetErr := s.recordReservedBatch(sel, found)
		if err := cmp.Or(searchErr, ctx.Err(), budgetErr); err != nil {
			return n, err
		}

		if done := found.next == 0; done {
			return n, nil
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
	r := sel.reservedQuery(from, messagesPerStep)
	r.maxBytes = pageBytes
	r.maxBody = sel.beginSearch(Reserved) // 0 unless a preview still needs samples
	r.loadBodies = r.loadBodies || r.maxBody > 0
	return r
}

// tallyReserved adds messages to sel's tally of job classes and to its preview, if it has those.
func (sel *selection) tallyReserved(messages []reservedMessage) {
	for i := range messages {
		reserved := &messages[i]
		sel.classTally.add(reserved.row.ID)
		if sel.previewTally != nil {
			sel.previewTally.add(Reserved, &reserved.row, func() Holder { return reserved.holder })
		}
	}
}

// countRows counts the messages that sel selects among the tree's rows for the queue queueNum. It also adds them to
// sel's list of IDs, its tally of job classes and its preview, if it has those.
func (s *Store) countRows(ctx context.Context, sel *selection, queueNum uint32) (n int64, err error) {
	if sel.spansStates() && sel.state == Ready {
		return s.countDelayedAndReady(ctx, sel, queueNum)
	}
	return s.countLane(ctx, sel, sel.laneRange(queueNum, startOfLane, s.Now()), anyDueTime)
}

// countDelayedAndReady counts the selected messages of a queue in two scans of the disk: first those stored as delayed,
// and then those stored as ready. A selection of several states has Ready as its sel.state.
func (s *Store) countDelayedAndReady(ctx context.Context, sel *selection, queueNum uint32) (int64, error) {
	now := s.Now()
	delayedRange := sel.delayedLaneRange(queueNum, now)
	readyRange := sel.laneRange(queueNum, startOfLane, now)

	delayed, err := s.countLane(ctx, sel, delayedRange, anyDueTime)
	if err != nil {
		return delayed, err
	}

	// An overdue message is due, but still stored as delayed. The filter Live selects every state except dead, so
	// the first scan has already counted those.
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

// delayedLaneRange is laneRange for counting the delayed part of a selection that spans states.
func (sel *selection) delayedLaneRange(queueNum uint32, now time.Time) checkpoint.LaneRange {
	delayed := *sel
	delayed.state = Delayed
	delayed.includeOverdue = sel.includeOverdue || sel.listing != nil // the list prevents counting them twice
	return delayed.laneRange(queueNum, startOfLane, now)
}

// anyDueTime makes countLane count rows whenever they are due.
const anyDueTime int64 = math.MaxInt64

// countLane counts the selected messages in the range r on disk, and records each in the optional ID lists and
// statistics of sel. scan holds the index lock during the callback.
//
// A message can become ready after it was counted as delayed. To count it once, countLane leaves out the IDs in
// sel.listing or, without that list, the messages due at or after dueBefore.
func (s *Store) countLane(ctx context.Context, sel *selection, r checkpoint.LaneRange, dueBefore int64) (n int64, err error) {
	err = s.scan(ctx, sel, r, func(row *queue.Row) {
		countedAsDelayed := sel.listing.has(row.ID) || (sel.listing == nil && row.Due >= dueBefore)
		if countedAsDelayed {
			return
		}
		n++
		sel.addToListing(row.ID)
		sel.skipped.remove(row.ID)
		sel.classTally.add(row.ID)
		s.previewRowLocked(sel, stateOf(r.Lane), row)
	})
	return n, err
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

// countAndList counts the selected messages, and narrows sel so that a later action applies only to those.
//
// Where necessary, it remembers their IDs. If there are too many, the action instead goes by the time of the count, and
// excludes the messages that were reserved then.
func (s *Store) countAndList(ctx context.Context, sel *selection) (int64, error) {
	if sel.needsList() {
		sel.listing = idSet{}                 // count adds each ID that it counts
		sel.skipped = s.runningIDs(sel.queue) // the reserved IDs; count removes those that it counts
	}
	n, err := s.count(ctx, sel)

	// Move both sets to the fields that restrict later searches.
	sel.countedIDs, sel.listing = sel.listing, nil
	sel.runningIDs, sel.skipped = sel.skipped, nil
	sel.countedAtMS = s.Now().UnixMilli()
	return n, err
}

// needsList reports whether an old message can begin to match, because it comes due, fails or is updated by job key.
// The cutoff is enough for live messages that are selected by group or ID.
func (sel *selection) needsList() bool {
	return sel.selectsWaiting() && (!sel.filter.Live || sel.filter.readsBodies() || sel.filter.testsFailure())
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

// prepareScanQuery begins a batch of a scan, and returns r with the limits for that batch.
func (sel *selection) prepareScanQuery(r checkpoint.LaneRange) checkpoint.LaneRange {
	r.Rows = messagesPerStep
	r.Bytes = pageBytes
	r.MaxSearched = sel.maxSearched()
	r.Cut = sel.beginSearch(stateOf(r.Lane)) // bytes per body: 0 unless a preview still needs samples
	return r
}

// recordScanBatch adds what a batch has read, or failed to read, to the optional statistics of sel. It returns
// errScanLimitReached if more batches follow, but the tally of job classes may read no more.
func (s *Store) recordScanBatch(sel *selection, state MessageState, found checkpoint.Found) error {
	sel.findings.noteCorrupt(found.Corrupt)
	s.tallyUnreadableBodies(sel, state)
	sel.previewTally.reportProgress(found.Searched)
	return sel.classTally.spendBudget(found.Searched, found.Looked, found.Done)
}

// scanBatch reads one batch of the range r from disk, and calls use for each message that is still in the state in
// which it was stored. The filter Live spans several states, so with it only purged messages are left out.
func (s *Store) scanBatch(sel *selection, r checkpoint.LaneRange, use func(row *queue.Row)) (checkpoint.Found, error) {
	found, versionAtRead, err := s.searchQueue([]byte(sel.queue), r, &sel.filter)
	if err != nil {
		return found, err
	}
	if sel.filter.Live {
		s.eachUnpurged(sel.queue, found.Rows, use)
		return found, nil
	}
	return found, s.eachStillInState([]byte(sel.queue), r, found, versionAtRead, use)
}

// eachUnpurged calls use, with the index locked, for each row that no purge of the named queue has removed. It accepts
// rows that have changed since the checkpoint, so that a count includes the messages that workers keep retrying.
func (s *Store) eachUnpurged(name string, rows []queue.Row, use func(row *queue.Row)) {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()
	q := s.existingQueueLocked([]byte(name))
	for i := range rows {
		// A purge removes all IDs up to PurgedID. Stamp is the row's ID, or the newer one that a redrive gave it.
		if q != nil && rows[i].Stamp() > q.PurgedID() {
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
// fails if the store stops accepting changes.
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
		if err := cmp.Or(storeErr, scanErr); err != nil { // the store's error takes precedence
			return err
		}
		if !stillDelayed {
			return nil
		}
		time.Sleep(50 * time.Millisecond) // the timekeeper is behind
	}
}
