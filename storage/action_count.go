package storage

import (
	"context"
	"math"
)

// actionCount is the result of the count with which an action starts.
type actionCount struct {
	matches, unreadable int64

	// uncounted is set if the confirmed IDs are not stored. It has the other IDs that the action could select
	// once a restart or a failover has lost that list.
	uncounted map[uint64]bool
}

// countForAction decides which messages a bulk action, such as a delete, applies to. It counts them, and narrows change
// so that it leaves later matches alone. It returns a *ChangedError if req expects another number. The index must not
// be locked.
//
// If an operator has previewed the action, confirm has the previewed messages, and only those count.
//
// Meanwhile, a producer may overwrite a counted job by enqueuing with the same job key. A delete must spare that new
// version. confirm collects the IDs of such jobs, until protectUpdatedJobs passes them to the delete.
func (s *Store) countForAction(
	ctx context.Context, req *ActionRequest, change *bulkChange, confirm *confirmation,
) (count actionCount, err error) {
	expectsCount := req.Expect >= 0
	needsIDList := mustListCountedIDs(req, change)

	// If a delete does not depend on the count, protect the updated jobs first. During a long count, there could be
	// more updates than confirm can hold, which would fail the delete.
	dependsOnCount := needsIDList || expectsCount
	if !dependsOnCount && change.deletesReadyOrDelayed() {
		return s.protectThenCount(ctx, req, change, confirm)
	}

	// The count records in sel when it ran and, if they are needed, which IDs it found.
	sel := change.selection
	if req.confirmsPreview() {
		count, err = s.recountPreviewed(ctx, &sel, confirm)
	} else {
		count, err = s.countWithoutPreview(ctx, &sel, needsIDList)
	}
	if err != nil {
		return count, err
	}

	if expectsCount && req.Expect != count.matches {
		return count, &ChangedError{Now: count.matches}
	}

	change.limitToCounted(&sel)

	// The request is stored, so add what identifies the messages after a restart: when they were selected, and their
	// IDs. On a full disk, omit the IDs to leave the log space for removals.
	req.SelectedMS = sel.countedAtMS
	if needsIDList && !s.admission.diskFull.Load() {
		req.Filter.IDs = change.countedIDs.list(maxStoredIDs)
	}
	return count, s.protectUpdatedJobs(change, confirm)
}

// confirmsPreview reports whether r confirms an earlier preview.
func (r *ActionRequest) confirmsPreview() bool { return r.Selection != "" }

// mustListCountedIDs reports whether the count must save the IDs that it finds, so that change touches no others.
// Messages that arrive after the count are excluded anyway, but older ones can start to match by failing or getting a
// new body.
func mustListCountedIDs(req *ActionRequest, change *bulkChange) bool {
	if req.confirmsPreview() || change.ids != nil {
		return false // the preview or the filter already identifies the messages
	}

	growsByFailure := change.state == Delayed
	growsByNewBody := change.deletesReadyOrDelayed() && change.filter.readsBodies()
	return growsByFailure || growsByNewBody
}

// protectThenCount counts the messages of a bulk delete that needs their number only to report progress. It first
// registers the delete as running, which settles what it removes. If a producer enqueues a new version of a job during
// the count, the delete therefore spares that version.
func (s *Store) protectThenCount(
	ctx context.Context, req *ActionRequest, change *bulkChange, confirm *confirmation,
) (actionCount, error) {
	if err := s.protectUpdatedJobs(change, confirm); err != nil {
		return actionCount{}, err
	}

	// Count on a copy, because counting writes to the selection, and enqueues now read change concurrently.
	sel := change.selection
	if req.confirmsPreview() {
		return s.recountPreviewed(ctx, &sel, confirm)
	}

	const listsIDs = false
	return s.countWithoutPreview(ctx, &sel, listsIDs)
}

// limitToCounted narrows change to the messages that a count of sel has found.
func (change *bulkChange) limitToCounted(sel *selection) {
	change.cutoff = sel.cutoff
	change.countedIDs = sel.countedIDs
	change.runningIDs = sel.runningIDs
	change.countedAtMS = sel.countedAtMS
}

// countWithoutPreview counts the messages of an action that was not previewed. If listsIDs is true, it also saves their
// IDs in sel, which then selects no other messages.
func (s *Store) countWithoutPreview(ctx context.Context, sel *selection, listsIDs bool) (count actionCount, err error) {
	sel.enableMatchDetails(ctx) // makes sel.findings count the bodies that cannot be searched

	if listsIDs {
		count.matches, err = s.countAndList(ctx, sel)
	} else {
		count.matches, err = s.count(ctx, sel)
	}

	count.unreadable = sel.findings.unreadable
	return count, err
}

// recountPreviewed counts how many of the messages in a preview still match, now that the operator has confirmed the
// action. It returns a *ChangedError if the preview was too large to remember its IDs, and more messages match now. The
// action could not tell the new ones from those that the operator has approved.
func (s *Store) recountPreviewed(ctx context.Context, sel *selection, preview *confirmation) (actionCount, error) {
	// The preview's IDs are only in memory. After a restart, a request that names no IDs selects by time instead, and
	// could match more. Collect those extra IDs during the count, so that they can be stored as exclusions.
	if sel.ids == nil {
		sel.uncounted = map[uint64]bool{}
		s.noteUncountedReservations(sel)
	}

	matches, err := s.count(ctx, sel)
	count := actionCount{matches: matches, unreadable: preview.unreadable, uncounted: sel.uncounted}
	if err != nil {
		return count, err
	}

	tooManyToList := sel.needsList() && sel.countedIDs == nil
	if tooManyToList && matches > preview.count {
		return count, &ChangedError{Now: matches}
	}
	return count, nil
}

// noteUncountedReservations adds the running jobs that a preview did not count to sel.uncounted. They may yet return to
// the selected state, and the action must then leave them alone.
func (s *Store) noteUncountedReservations(sel *selection) {
	// If the preview listed its IDs, check the jobs that are running now against that list. Otherwise, only those that
	// were running during the preview are known to be uncounted.
	running := sel.runningIDs
	if sel.countedIDs != nil {
		running = s.runningIDs(sel.queue)
	}

	for _, id := range running.list(math.MaxInt) {
		if !sel.countedIDs.has(id) {
			sel.uncounted[id] = true
		}
	}
}

// runningIDs returns the IDs of the named queue's reserved messages.
func (s *Store) runningIDs(name string) idSet {
	s.indexMu.Lock()
	q := s.existingQueueLocked([]byte(name))
	s.indexMu.Unlock()
	if q == nil {
		return nil
	}

	ids := idSet{}
	for id := range s.reservedIDs(q) {
		ids.add(id)
	}
	return ids
}
