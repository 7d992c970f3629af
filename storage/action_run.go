package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"time"

	"qserver/storage/checkpoint"
)

const (
	maxRunningActions = 16      // running at the same time
	actionsKept       = 100     // including ended ones
	maxActionBytes    = 1 << 20 // a larger request is not logged
)

// actions tracks the goroutines that run actions on the master. The index lock guards it.
type actions struct {
	ctx           context.Context
	stop          context.CancelFunc    // interrupts all
	running       map[string]*actionRun // by id
	reservedSlots int                   // requests that have passed reserveActionCapacity, but have not started
	storeStarted  bool                  // false during recovery, and in a passive store
	wakeCancels   signal                // for cancelLoop; needs no lock
	cancelStalls  map[string]error      // why cancelLoop, while it waits to retry, has removed nothing from a queue
	inheritedLSN  uint64                // the last record from before this term as master

	confirmations  []*confirmation // newest first
	runningDeletes []*bulkChange   // from their decision to their end; see admitUpdateLocked
}

func newActions() actions {
	ctx, stop := context.WithCancel(context.Background())
	return actions{ctx: ctx, stop: stop, running: make(map[string]*actionRun), wakeCancels: newSignal()}
}

// interruptLocked tells the goroutine of an action to stop, if it is running. It stages no more records after that.
func (as *actions) interruptLocked(id string) {
	run := as.running[id]
	if run == nil {
		return
	}

	run.interrupt()
	as.forgetDeleteLocked(run.change)
	delete(as.running, id)
}

// forgetDeleteLocked removes change from the deletes that updates by job key must take into account.
func (as *actions) forgetDeleteLocked(change *bulkChange) {
	as.runningDeletes = slices.DeleteFunc(as.runningDeletes, func(other *bulkChange) bool { return other == change })
}

// reserveActionCapacity counts a new action against the limit on running actions. It fails at the limit, or if the
// store accepts no changes. After success, the caller must call releaseActionCapacity.
func (s *Store) reserveActionCapacity() error {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	if err := s.checkAcceptsChangesLocked(); err != nil {
		return err
	}

	active := len(s.actions.running) + s.actions.reservedSlots
	if active < maxRunningActions {
		s.actions.reservedSlots++
		return nil
	}

	// The limit is reached. Name the oldest unfinished action, so that the operator can stop it.
	oldest := "still counting its messages" // an action gets its ID only after the count
	for _, progress := range s.allProgressLocked() {
		if !progress.Ended {
			oldest = progress.id
			break
		}
	}
	err := fmt.Errorf("%d actions are running: wait for one to finish, or stop one; the oldest is %s", active, oldest)
	return markRefused(err)
}

// saveAndLaunchAction saves a bulk action whose messages have been counted, and starts it in the background. It returns
// the action's initial state, without waiting for the messages to be moved.
func (s *Store) saveAndLaunchAction(req ActionRequest, change *bulkChange, count actionCount) (Action, error) {
	run, err := s.newActionRun(&req, change, count)
	if err != nil {
		return Action{}, err
	}

	logSpace := logSpaceForAction(run.storedBytes())
	if err := s.internalSession().lockIndexWithLogSpace(logSpace); err != nil {
		return Action{}, err
	}
	progress, err := s.addAndLaunchActionLocked(run, &req, count)
	s.unlockIndex()
	if err != nil {
		return Action{}, err
	}

	req.Filter.IDs = nil // the returned Action omits the list, which can be long
	started := progress.toAction(req)
	err = s.commitAdmin() // waits until the saved action is in the log
	return started, err
}

// addAndLaunchActionLocked adds run to the stored actions and starts its goroutine. It returns the initial progress.
func (s *Store) addAndLaunchActionLocked(run *actionRun, req *ActionRequest, count actionCount) (actionProgress, error) {
	if err := s.checkActionStartLocked(req, run.change, count); err != nil {
		return actionProgress{}, err
	}

	existing := s.allProgressLocked()
	progress := newActionProgress(run.change, count, existing)
	progress.Volatile = !canLogAction(run.storedBytes()) // then it does not survive a restart
	if req.Filter.Search != "" {
		progress.Unread = new(count.unreadable) // how many bodies could not be searched completely
	}

	s.pruneActionsLocked(existing) // drops the oldest ended actions to make room
	run.actionProgress = progress
	run.saveLocked()
	run.launchLocked(run.processMessages)
	return progress, nil
}

// newActionRun prepares a bulk action to run. It encodes the request and its message IDs for storage, so that the
// action can resume after a restart.
func (s *Store) newActionRun(req *ActionRequest, change *bulkChange, count actionCount) (*actionRun, error) {
	encoded, err := encodeRequest(*req)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrBadAction, err)
	}

	// A resumed action must not touch more than the operator confirmed, so also store the IDs that it must leave alone.
	spared := map[uint64]bool{}
	maps.Copy(spared, change.spared)
	maps.Copy(spared, count.uncounted)

	return &actionRun{
		store:          s,
		change:         change,
		rate:           req.Rate,
		encodedRequest: encoded,
		encodedIDs:     encodeIDs(req, spared),
	}, nil
}

// checkActionStartLocked returns an error if a bulk action cannot start. It runs after the action's messages have been
// counted, during which the server's state may have changed.
func (s *Store) checkActionStartLocked(req *ActionRequest, change *bulkChange, count actionCount) error {
	if err := s.checkAcceptsChangesLocked(); err != nil {
		return err
	}

	// By now a delete of ready or delayed messages is in runningDeletes, which protects the jobs that producers update.
	// If it is missing, a change of master has cleared the list, and the delete is no longer safe.
	if change.deletesReadyOrDelayed() && !slices.Contains(s.actions.runningDeletes, change) {
		return ErrSelectionExpired
	}

	// A redrive needs as many slaves as an enqueue does. Refuse it now, since it would only wait once it runs.
	redrivesMessages := req.Do == Redrive && count.matches > 0
	if redrivesMessages && s.quorum.refusesEnqueues() {
		return ErrFewSlaves
	}
	return nil
}

// newActionProgress returns the initial progress of an action, with a number and an ID that follow the existing ones.
func newActionProgress(change *bulkChange, count actionCount, existing []actionProgress) actionProgress {
	// Save where the selection ends, so that even a resumed action ignores the messages that came later (see cutoff).
	lastIncluded := *change.cutoff.forState(change.state)
	progress := actionProgress{Number: 1, Until: lastIncluded, Total: count.matches}

	if len(existing) > 0 {
		newest := existing[len(existing)-1]
		progress.Number = newest.Number + 1
	}

	// The ID is the time in base 36 and the number, such as "mf3k2x1c-7".
	timestamp := strconv.FormatInt(time.Now().UnixMilli(), 36)
	progress.id = timestamp + "-" + strconv.FormatInt(progress.Number, 10)
	return progress
}

// logSpaceForAction returns the log space needed to start an action whose request has size bytes, in units of
// bodylessRecordBytes.
func logSpaceForAction(size int) int64 {
	requestBytes := int64(min(size, maxActionBytes)) // a larger request is not logged
	return requestBytes/bodylessRecordBytes + 2*progressRecords
}

// canLogAction reports whether an action whose request has size bytes can be written to the log. If not, the
// action is volatile: it exists only in this server's memory.
func canLogAction(size int) bool { return size <= maxActionBytes }

// storedBytes returns the size of the action's request and message IDs in their stored form.
func (r *actionRun) storedBytes() int { return len(r.encodedRequest) + len(r.encodedIDs) }

// saveLocked stores the action's request, IDs and progress in the admin state.
func (r *actionRun) saveLocked() {
	progress := &r.actionProgress
	r.store.setActionLocked(progress, requestPrefix, r.encodedRequest)
	r.store.setActionLocked(progress, idsPrefix, r.encodedIDs)
	r.store.saveProgressLocked(progress)
}

// resumeActions continues the unfinished actions, now and whenever this server becomes the master.
func (s *Store) resumeActions() {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	s.actions.storeStarted = true
	s.resumeActionsLocked()
}

// resumeActionsLocked discards the state left from an earlier term as master. If the store has started and accepts
// changes, it then launches every unfinished action.
func (s *Store) resumeActionsLocked() {
	// Invalidate the previews that await confirmation, because another master may have updated their messages.
	for _, preview := range s.actions.confirmations {
		preview.updatedIDs = nil
		preview.outdated = true
	}
	s.actions.runningDeletes = nil
	s.actions.inheritedLSN = s.applied.Load()

	if !s.actions.storeStarted || s.checkAcceptsChangesLocked() != nil {
		return
	}

	for id := range s.actions.running { // left over from an earlier term
		s.actions.interruptLocked(id)
	}

	for _, progress := range s.allProgressLocked() {
		if !progress.Ended {
			s.resumeActionLocked(progress)
		}
	}
	s.actions.wakeCancels.notify()
}

// actionRun is the state of the goroutine that runs an action. Once it is launched, only that goroutine changes it. Its
// passes run without the index lock.
type actionRun struct {
	actionProgress
	store     *Store
	ctx       context.Context
	interrupt context.CancelFunc
	change    *bulkChange // constant once the action runs
	rate      float64
	resumed   bool // it continues after a restart or a change of master

	encodedRequest, encodedIDs []byte // as stored
}

// resumeActionLocked restarts an unfinished bulk action in the background, from its saved progress. It is called after a
// restart, or a promotion to master.
func (s *Store) resumeActionLocked(progress actionProgress) {
	run := &actionRun{actionProgress: progress, store: s, resumed: true}
	run.encodedRequest, run.encodedIDs = s.storedRequestAndIDsLocked(progress.id)

	// An action with an unreadable request is launched too, so that its failure is recorded like any other.
	request, requestErr := decodeRequest(run.encodedRequest)
	sparedIDs, idsErr := decodeIDs(run.encodedIDs, &request) // also puts the selected IDs into request
	readErr := cmp.Or(requestErr, idsErr, request.check())

	// Rebuild what the action does. Its original cutoff leaves out the messages that arrived later.
	change := request.bulkChange()
	change.setCutoff(progress.Until)
	change.spared = sparedIDs
	run.change = change
	run.rate = request.Rate

	// A delete must not remove a job that a producer updates from now on. Updates check this list to avoid that, so
	// add to it before the lock is released.
	if change.deletesReadyOrDelayed() {
		s.actions.runningDeletes = append(s.actions.runningDeletes, change)
	}

	run.launchLocked(func() error {
		if readErr != nil {
			return fmt.Errorf("cannot read the stored request: %w", readErr)
		}
		s.log.Info("resuming an action", "id", run.id, "queue", request.Queue, "done", run.Done, "total", run.Total)
		return run.processMessages()
	})
}

// storedRequestAndIDsLocked returns the encoded request and message IDs that saveLocked has stored for an action.
func (s *Store) storedRequestAndIDsLocked(actionID string) (request, ids []byte) {
	return s.ix.Admin(requestPrefix + actionID), s.ix.Admin(idsPrefix + actionID)
}

// setCutoff makes change ignore the messages that came after last. Depending on the selected state, last is an arrival
// number, a receipt or the LSN of a message's death.
func (change *bulkChange) setCutoff(last uint64) {
	field := change.cutoff.forState(change.state)
	*field = last
}

// launchLocked registers r as running, and starts a goroutine that calls run and records its result.
func (r *actionRun) launchLocked(run func() error) {
	r.ctx, r.interrupt = context.WithCancel(r.store.actions.ctx)
	r.store.actions.running[r.id] = r
	r.change.action = r

	r.store.wg.Go(func() {
		err := run()
		r.finish(err)
	})
}

// processMessages applies the action to its remaining messages. It works in passes, each over the messages of one
// state. An action on a single state needs only one pass.
//
// An action on several states needs a round of three: ready, delayed, and ready again, because delayed messages may
// come due meanwhile. Rounds repeat until no message is left, at most maxRounds times.
func (r *actionRun) processMessages() error {
	for {
		if err := r.runPass(); err != nil {
			return err
		}
		if !r.change.spansStates() {
			return nil
		}

		// Count what is left to decide whether another round is needed.
		if r.isLastPassOfRound() {
			again, err := r.endRound()
			if err != nil {
				return err
			}
			if !again {
				return nil
			}
		}

		r.advanceToNextPass()
	}
}

// isLastPassOfRound reports whether the current pass is the third of its round (ready, delayed, and ready again).
func (r *actionRun) isLastPassOfRound() bool { return r.Pass%passesPerRound == passCameDue }

// advanceToNextPass moves the cursor to the start of the next pass.
func (r *actionRun) advanceToNextPass() {
	r.Pass++
	r.At = checkpoint.SortKey{}
}

// runPass applies the action to the remaining messages of the current pass, which is a scan of one state. r.Pass counts
// the passes from 0. Their kinds repeat in rounds: ready, delayed, and ready again.
func (r *actionRun) runPass() error {
	change := *r.change

	// Deleting a running job would let its group's ready messages run, so delete the ready ones first.
	isFirstPass := r.Pass == 0
	change.skipReserved = isFirstPass && change.kind == Delete

	passKind := r.Pass % passesPerRound
	if passKind == passDelayed {
		change.state = Delayed
	}

	// ErrNotFound means that the queue no longer exists, which is not a failure of the action.
	if err := r.updateTreeForPass(&change, passKind); err != nil && !errors.Is(err, ErrNotFound) {
		return err
	}
	return r.runSteps(&change)
}

// updateTreeForPass brings the tree on disk up to date before an action scans it for the messages of one state. pass is
// the kind of that scan: passReady, passDelayed or passCameDue.
func (r *actionRun) updateTreeForPass(change *bulkChange, pass int) error {
	// This pass catches messages whose delay has ended during the action, so wait until they are stored as ready. The
	// filter Live needs no such wait, because it selects a message whether it is ready, delayed or reserved.
	if pass == passCameDue && !change.filter.Live {
		return r.store.awaitDue(r.ctx, change.selection)
	}

	if pass == passReady && !r.resumed {
		return nil // counting the action's messages has just updated the tree
	}
	if pass == passReady && change.state == Reserved {
		// Reservations are not in the tree.
		return nil
	}

	_, err := r.store.checkpointForSearch([]byte(change.queue), lanes[change.state])
	return err
}

// endRound recounts the action's messages after a round, which is one series of passes over the selected states, and
// updates r.Total. It reports whether to run another round: messages remain, and maxRounds is not reached. Messages
// that workers have taken out of the selected states no longer count.
func (r *actionRun) endRound() (again bool, err error) {
	remaining, err := r.store.count(r.ctx, new(r.change.selection))
	if err != nil && !errors.Is(err, ErrNotFound) {
		return false, err
	}
	r.Total = r.Done + remaining

	passesDone := r.Pass + 1
	hasRoundsLeft := passesDone < maxRounds*passesPerRound
	return remaining > 0 && hasRoundsLeft, nil
}

// runSteps applies change to the remaining messages that are in change.state, in steps of a limited size. It sleeps
// between the steps to keep to the action's rate.
func (r *actionRun) runSteps(change *bulkChange) error {
	s := r.store
	session := s.internalSession()
	limit := r.stepSize()
	nextStepAt := time.Now()

	// Failing jobs keep adding delayed messages. An action on only those therefore stops after r.Total, the number that
	// matched when it started.
	onlyDelayed := change.state == Delayed && !change.spansStates()

	for r.ctx.Err() == nil {
		if onlyDelayed {
			remaining := r.Total - r.Done
			limit = int(min(int64(limit), remaining))
			if limit <= 0 {
				return nil
			}
		}

		s.checkpointer.catchUpIfMemoryLow()

		// change.action points to r. Through it, the step advances the cursor r.At and adds to r.Done.
		moved, _, reachedEnd, err := session.runBulkStep(change, r.At, limit)
		switch {
		case errors.Is(err, ErrFewSlaves): // wait for slaves to reconnect, as after a restart or a promotion
			nextStepAt = time.Now().Add(time.Second)
		case err != nil:
			return err
		case reachedEnd:
			return nil
		case r.rate > 0:
			nextStepAt = nextStepAt.Add(r.timeToMove(moved))
		}

		select {
		case <-r.ctx.Done():
		case <-time.After(time.Until(nextStepAt)):
		}
	}
	return r.ctx.Err()
}

// stepSize returns how many messages one step may move: with a rate, about a tenth of a second's worth.
func (r *actionRun) stepSize() int {
	if r.rate > 0 {
		const stepsPerSecond = 10
		size := min(messagesPerStep, r.rate/stepsPerSecond)
		return int(max(1, size))
	}

	return messagesPerStep // the rate is unlimited
}

// timeToMove returns how long count messages take at the action's rate, which must be positive.
func (r *actionRun) timeToMove(count int) time.Duration {
	seconds := float64(count) / r.rate
	return time.Duration(seconds * float64(time.Second))
}

// interrupted returns an error if no further step may run. Like beginStepLocked and endStepLocked, it does nothing if r
// is nil, which is the case for a change that belongs to no action.
func (r *actionRun) interrupted() error {
	if r == nil {
		return nil
	}
	return r.ctx.Err()
}

// beginStepLocked saves the LSN at which a step starts. It must directly precede the step's records, so that
// recoverActionProgressLocked can count them after a crash.
func (r *actionRun) beginStepLocked() {
	if r == nil {
		return // the change belongs to no action
	}

	r.StepLSN = r.store.stagedLSN + 1 // the LSN that the progress record below will get
	r.store.saveProgressLocked(&r.actionProgress)
}

// endStepLocked saves how far the action has got after a batch of messages (a step), so that it can resume there. next
// is where the next step starts, or zero after the last one. Call it after staging the step's records, without
// releasing the lock in between.
//
// It does nothing if r is nil, as for a change that belongs to no action.
func (r *actionRun) endStepLocked(sess *Session, moved int, next checkpoint.SortKey) {
	if r == nil {
		return
	}

	// A saved zero would make a resumed action start over, so save a position past every message instead.
	if next == (checkpoint.SortKey{}) {
		next.Order = math.MaxUint64
	}

	s := r.store
	r.addDone(int64(moved))
	r.At = next
	r.StepLSN = 0 // no step is in progress
	s.saveProgressLocked(&r.actionProgress)

	sess.pending.applyUpTo = s.stagedLSN // makes the session's next Commit wait for the saved progress
}

// finish ends the action with the result err. It does nothing if the action was interrupted. If the result must be
// logged but the store accepts no changes, it leaves the action for the next master to resume.
func (r *actionRun) finish(err error) {
	s := r.store

	s.indexMu.Lock()
	if r.ctx.Err() != nil { // interrupted
		s.indexMu.Unlock()
		return
	}

	mustLogResult := !r.Volatile
	if mustLogResult && s.checkAcceptsChangesLocked() != nil {
		s.indexMu.Unlock()
		return
	}

	s.endActionLocked(&r.actionProgress, err)
	s.indexMu.Unlock()

	_ = s.commitAdmin() // after a failure, the next master ends it
}

// CancelAction ends an action early. Once it has returned nil, the action never resumes. Errors: ErrNotFound, and those
// of a write.
func (s *Store) CancelAction(id string) error {
	s.indexMu.Lock()
	progress, found := s.progressLocked(id)
	writeErr := s.checkAcceptsChangesLocked()

	unfinished := found && !progress.Ended
	canEnd := progress.Volatile || writeErr == nil // a volatile action is only in memory, and needs no log record
	if unfinished && canEnd {
		s.endActionLocked(&progress, errors.New("stopped"))
	}
	s.indexMu.Unlock()

	// Only a logged action has a record to commit, which must happen without the lock.
	switch {
	case !found:
		return ErrNotFound
	case progress.Volatile:
		return nil
	case writeErr != nil:
		return writeErr
	}
	return s.commitAdmin()
}
