package storage

import (
	"context"
	"crypto/rand"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"time"

	"qserver/storage/queue"
)

// An operator first counts messages, and then confirms their deletion. In between, an update by job key may replace a
// counted message's job. The message keeps its stamp (its arrival number), so a selection cannot tell the new job from
// the old one, yet the delete must spare it.
//
// While the delete may still be declined, the update is made in place, and the confirmation notes its ID. Once the
// delete is decided, the job is enqueued as a new message instead, just as it would be after the delete.

const (
	confirmationsKept = 100
	confirmationLife  = time.Hour
	maxStoredIDs      = 50_000  // of one action; as JSON they fit in maxActionBytes
	idEntriesKept     = 250_000 // in the idSets of all confirmations: about 6 MiB
	updatedIDsKept    = 50_000  // of all confirmations
)

// ErrSelectionExpired is returned for an action whose ActionRequest.Selection is not valid. It wraps ErrBadAction.
var ErrSelectionExpired = fmt.Errorf("%w: the selection has expired, or is for another queue, state or filter, "+
	"or was lost in a restart or failover; nothing was changed; select the messages again", ErrBadAction)

// confirmation is the result of a count, kept in memory until an action is decided. The index lock guards it. A
// selection (selection.go) only describes which messages match. A confirmation remembers what one count of a selection
// found. The API calls its token a selection too: see ActionRequest.Selection.
type confirmation struct {
	token       string        // "" during the count
	request     ActionRequest // its queue, state and filter
	cutoff      cutoff
	countedAtMS int64           // when the messages were counted, in Unix ms
	issued      time.Time       // of the token
	countedIDs  idSet           // see selection.countedIDs
	runningIDs  idSet           // see selection.runningIDs
	updatedIDs  map[uint64]bool // IDs updated by job key since the count began; nil: unknown

	count, unreadable int64 // as in Preview
	outdated          bool  // there has been another master since
}

// SelectMessages counts the matching messages, and returns a token that limits a later action to them
// (ActionRequest.Selection). Only this Store knows the token. It expires after an hour, or when newer selections
// displace it.
func (s *Store) SelectMessages(
	ctx context.Context, name []byte, state MessageState, filter MessageFilter,
) (count int64, token string, err error) {
	preview, err := s.PreviewMessages(ctx, name, state, filter, PreviewOptions{Select: true})
	return preview.Count, preview.Token, err
}

// issueToken saves in confirm which messages a preview has found, and returns a new token for them. An operator passes
// the token to a bulk action to limit it to those messages. The oldest confirmations are dropped if too many are kept.
func (s *Store) issueToken(confirm *confirmation, sel *selection, preview *Preview) string {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	confirm.token = rand.Text()
	confirm.cutoff = sel.cutoff
	confirm.countedAtMS = sel.countedAtMS
	confirm.countedIDs = sel.countedIDs
	confirm.runningIDs = sel.runningIDs
	confirm.count = preview.Count
	confirm.unreadable = preview.Unread
	confirm.issued = time.Now()

	s.actions.trimConfirmationsLocked(confirm)
	return confirm.token
}

// trimConfirmationsLocked drops the oldest confirmations beyond the limits, except for keep and those still counting.
func (as *actions) trimConfirmationsLocked(keep *confirmation) {
	// The list is ordered newest first, so the running totals exceed the limits at its oldest entries.
	var seen, idEntries int
	as.confirmations = slices.DeleteFunc(as.confirmations, func(other *confirmation) bool {
		seen++
		idEntries += len(other.countedIDs) + len(other.runningIDs) + len(other.request.Filter.IDs)

		stillCounting := other.token == "" // the token is issued after the count
		overLimit := seen > confirmationsKept || idEntries > idEntriesKept
		return overLimit && other != keep && !stillCounting
	})
}

// beginConfirmation prepares to count the messages for a bulk action. It limits sel to the messages that exist now.
// From here on, the result notes each of them that a producer overwrites with a new job, so that a delete can spare
// that job. The caller must call releaseConfirmation.
func (s *Store) beginConfirmation(sel *selection) *confirmation {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	s.actions.expireConfirmationsLocked()
	s.limitToExistingLocked(sel)

	confirm := &confirmation{
		request: ActionRequest{
			Queue:  sel.queue,
			State:  sel.state,
			Filter: sel.filter,
		},
		cutoff:     sel.cutoff,
		updatedIDs: map[uint64]bool{},
	}
	s.actions.confirmations = slices.Insert(s.actions.confirmations, 0, confirm)
	return confirm
}

// releaseConfirmation forgets confirm, unless a token was issued with which a later action may still use it.
func (s *Store) releaseConfirmation(confirm *confirmation) {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	s.actions.confirmations = slices.DeleteFunc(s.actions.confirmations, func(other *confirmation) bool {
		return other == confirm && confirm.token == ""
	})
}

// expireConfirmationsLocked drops the confirmations whose tokens are older than confirmationLife.
func (as *actions) expireConfirmationsLocked() {
	if len(as.confirmations) == 0 {
		return
	}

	oldestValid := time.Now().Add(-confirmationLife)
	as.confirmations = slices.DeleteFunc(as.confirmations, func(confirm *confirmation) bool {
		return confirm.token != "" && confirm.issued.Before(oldestValid)
	})
}

// confirmationLocked looks up the confirmation for the token in req.Selection. It returns ErrSelectionExpired if the
// token is unknown, or was issued for another queue, state or filter.
func (as *actions) confirmationLocked(req *ActionRequest) (*confirmation, error) {
	as.expireConfirmationsLocked()

	for _, confirm := range as.confirmations {
		tokenMatches := confirm.token != "" && confirm.token == req.Selection
		if !tokenMatches {
			continue
		}

		wanted := ActionRequest{Queue: req.Queue, State: req.State, Filter: req.Filter}
		if !confirm.request.Filter.SkipExpired {
			wanted.Filter.SkipExpired = false // a redrive may take fewer messages than the preview has counted
		}
		if reflect.DeepEqual(confirm.request, wanted) {
			return confirm, nil
		}
	}
	return nil, ErrSelectionExpired
}

// planAction returns the change that req asks for, and a confirmation, which remembers the selected messages and tracks
// updates to them. After success, the caller must call releaseConfirmation.
//
// An operator may preview an action before confirming it. In that case, planAction limits both req and the change to
// the previewed messages.
func (s *Store) planAction(req *ActionRequest) (*bulkChange, *confirmation, error) {
	req.SelectedMS = 0 // only the store may set the time of selection

	// Without a preview, no confirmation exists yet, so create one for the messages that exist now.
	if !req.confirmsPreview() {
		change := req.bulkChange()
		confirm := s.beginConfirmation(&change.selection)
		return change, confirm, nil
	}

	// Reuse the confirmation that the preview has created.
	preview, err := s.currentConfirmation(req)
	if err != nil {
		return nil, nil, err
	}
	s.limitRequestToPreview(req, preview)

	change := req.bulkChange()
	change.cutoff = preview.cutoff         // excludes the messages that arrived later
	change.countedIDs = preview.countedIDs // excludes those that did not match then
	change.runningIDs = preview.runningIDs // excludes those that were running then
	return change, preview, nil
}

// limitRequestToPreview copies the time and, if possible, the message IDs of a preview into req. The request is written
// to the log, so they survive a restart.
func (s *Store) limitRequestToPreview(req *ActionRequest, preview *confirmation) {
	req.SelectedMS = preview.countedAtMS

	// A full disk needs its log space for removals, so add no list. Replacing one is fine, since it can only shrink.
	if req.Filter.IDs == nil && s.admission.diskFull.Load() {
		return
	}

	if ids := preview.countedIDs.list(maxStoredIDs); ids != nil {
		req.Filter.IDs = ids
	}
}

// currentConfirmation returns the confirmation for req's token, or ErrSelectionExpired if it is no longer valid.
func (s *Store) currentConfirmation(req *ActionRequest) (*confirmation, error) {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	confirm, err := s.actions.confirmationLocked(req)
	if err != nil {
		return nil, err
	}
	if confirm.outdated { // there has been another master since the preview
		return nil, ErrSelectionExpired
	}
	return confirm, nil
}

// deletesReadyOrDelayed reports whether change deletes ready or delayed messages.
func (change *bulkChange) deletesReadyOrDelayed() bool {
	return change.kind == Delete && change.selectsWaiting()
}

// protectUpdatedJobs keeps a bulk delete of ready or delayed messages from removing jobs that the operator never
// selected. Such a job appears when a producer overwrites a selected message by its job key. Other kinds of change are
// left alone. It returns ErrSelectionExpired if confirm has lost track of the overwritten messages.
//
// It takes the index lock. Call forgetDeleteLocked when the delete ends or fails to start.
func (s *Store) protectUpdatedJobs(change *bulkChange, confirm *confirmation) error {
	if !change.deletesReadyOrDelayed() {
		return nil
	}

	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	if confirm.updatedIDs == nil || !slices.Contains(s.actions.confirmations, confirm) {
		return ErrSelectionExpired
	}

	// Spare the messages that were overwritten so far. For later updates, admitUpdateLocked consults runningDeletes.
	change.spared = maps.Clone(confirm.updatedIDs)
	s.actions.runningDeletes = append(s.actions.runningDeletes, change)
	return nil
}

// mayDeleteAfterUpdate reports whether this running bulk delete could remove the new job in req, if that job overwrote
// the ready message old. When in doubt it reports true, which is safe: the job is then enqueued as a new message. The
// caller must hold the index lock.
func (change *bulkChange) mayDeleteAfterUpdate(old *queue.Message, req *PutRequest) bool {
	sel := change.selection
	row := old.Row()

	otherGroup := sel.filter.GroupName != "" && sel.filter.GroupName != req.Group
	otherState := sel.state == Delayed && row.Due == 0
	if otherGroup || otherState {
		return false
	}

	// Assume that the filter matches if testing it would hold the lock for too long. Do the same for a delete of
	// delayed messages. It can reach the job only after a future failure, whose error the filter may ask about.
	const maxSearchedBody = 64 << 10
	tooSlowUnderLock := sel.filter.parsesBodies() || len(req.Body) > maxSearchedBody
	errorUnknown := sel.state == Delayed
	if tooSlowUnderLock || errorUnknown {
		sel.match = nil
	}

	// Apply the update to a copy of the row, and test that.
	row.More = new(*row.More)
	row.Body = req.Body
	row.Deliveries = 0
	row.More.Trace = req.Trace
	row.More.Error = nil
	return sel.covers(&row)
}

// admitUpdateLocked reports whether the ready message old may be updated in place by req. It may not if a running bulk
// delete could then remove the new job.
func (as *actions) admitUpdateLocked(old *queue.Message, req *PutRequest) bool {
	name := old.Queue().Name
	for _, change := range as.runningDeletes {
		if change.queue == name && change.mayDeleteAfterUpdate(old, req) {
			return false
		}
	}

	// Tell the deletes that still await confirmation about the update, so that they will spare the job.
	as.expireConfirmationsLocked()
	as.noteUpdateLocked(old, req)
	return true
}

// noteUpdateLocked records that req updates old, in each confirmation that may have counted old. A confirmation is the
// count for a bulk action that has yet to start.
func (as *actions) noteUpdateLocked(old *queue.Message, req *PutRequest) {
	name := old.Queue().Name
	totalIDs := 0
	row := old.Row()

	for _, confirm := range as.confirmations {
		group := confirm.request.Filter.GroupName
		selectsWaiting := confirm.request.State <= Delayed // ready or delayed
		watchesQueue := confirm.updatedIDs != nil && confirm.request.Queue == name && selectsWaiting
		arrivedBeforeCount := row.Stamp() <= confirm.cutoff.arrival
		inGroup := group == "" || group == req.Group
		if watchesQueue && arrivedBeforeCount && inGroup {
			confirm.updatedIDs[row.ID] = true
		}

		// All confirmations share one limit. One that exceeds it stops tracking updates, and can no longer start a
		// delete.
		if totalIDs+len(confirm.updatedIDs) > updatedIDsKept {
			confirm.updatedIDs = nil
		}
		totalIDs += len(confirm.updatedIDs)
	}
}
