package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"qserver/storage/queue"
	"qserver/storage/settings"
)

// ActionKind is what an action does with messages.
type ActionKind uint8

// The kinds of actions. Their numbers are stored.
const (
	Redrive  ActionKind = 0 // dead and delayed messages become ready; with ActionRequest.To they move to that queue, and ready ones can, too
	Delete   ActionKind = 1 // ready, delayed and dead messages are removed; with Filter.Live, reserved ones too
	Release  ActionKind = 2 // reserved messages are ready again: their deliveries count no attempt
	MarkDead ActionKind = 3 // delayed messages become dead letters
)

// ActionRequest describes a bulk action on the messages of a queue. It is stored as JSON: see storedRequest.
type ActionRequest struct {
	Queue   string        `json:"Queue"`
	To      string        `json:"To"` // To is the destination; empty: Queue
	Do      ActionKind    `json:"Do"`
	State   MessageState  `json:"State"`
	Filter  MessageFilter `json:"Filter"`
	Expect  int64         `json:"Expect"`  // how many messages must match for the action to begin; -1: any number
	Rate    float64       `json:"Rate"`    // messages a second; 0: unlimited
	KeepDue bool          `json:"KeepDue"` // delayed messages that a Redrive moves to another queue keep their due time

	// GroupLimit, if set, is the new limit of the grouped messages of a Redrive. With Filter.Live, nothing else about
	// them changes.
	GroupLimit settings.GroupLimit `json:"GroupLimit,omitempty"`

	// IncludeExpired keeps a Redrive from applying Filter.ForRedrive. Only the resulting filter is stored.
	IncludeExpired bool `json:"-"`

	Selection  string `json:"-"`                    // from SelectMessages with the same queue, state and filter: only the messages that it counted
	SelectedMS int64  `json:"SelectedMS,omitempty"` // when the messages were counted, in Unix ms; set by StartAction
}

// ErrBadAction is wrapped by the error for an invalid ActionRequest.
var ErrBadAction = errors.New("invalid action")

// check returns an error that wraps ErrBadAction if the fields of r are invalid or cannot be combined.
func (r *ActionRequest) check() error {
	knownKindAndState := r.Do <= MarkDead && r.State <= Dead
	if !knownKindAndState || !r.GroupLimit.Valid() {
		return ErrBadAction
	}

	if err := r.checkGroupLimit(); err != nil {
		return err
	}
	if err := r.checkState(); err != nil {
		return err
	}
	return r.checkDestination()
}

// checkGroupLimit returns an error if r changes the group limit where that is not possible.
//
// A move is a Redrive to another queue. Within one queue, the limit can change only while dead letters are redriven, or
// for ready, delayed and reserved messages together (Filter.Live, which users call the state live).
func (r *ActionRequest) checkGroupLimit() error {
	switch {
	case r.GroupLimit == 0:
		return nil
	case r.Do != Redrive:
		return fmt.Errorf("%w: only a move or a redrive can change the group limit", ErrBadAction)
	case r.oneStateInPlace() && r.State != Dead:
		return fmt.Errorf("%w: to change the group limit within a queue, select the state live", ErrBadAction)
	}
	return nil
}

// checkState returns an error if r's operation does not apply to the selected states.
//
// Two flags of the filter widen the state Ready. AndDelayed adds the delayed messages. Live, which users call the state
// live, adds the delayed and the reserved ones.
func (r *ActionRequest) checkState() error {
	readyInSameQueue := r.State == Ready && !r.toOtherQueue()
	deletesOrSetsLimit := r.Do == Delete || r.GroupLimit != 0
	allowsLive := readyInSameQueue && deletesOrSetsLimit
	deletesReady := r.Do == Delete && r.State == Ready

	switch {
	case r.Filter.Live && !allowsLive:
		return fmt.Errorf(
			"%w: the state live applies only to a delete, or to a change of the group limit within a queue",
			ErrBadAction)
	case r.Filter.AndDelayed && !deletesReady:
		return fmt.Errorf("%w: only a delete can cover both ready and delayed messages", ErrBadAction)
	case r.Do == MarkDead && r.State != Delayed:
		return fmt.Errorf("%w: only delayed messages can be buried", ErrBadAction)
	case r.Do == Release && r.State != Reserved:
		return fmt.Errorf("%w: only reserved messages can be released", ErrBadAction)
	case r.Do != Release && r.State == Reserved:
		return fmt.Errorf("%w: reserved messages can only be released; do that first", ErrBadAction)
	}
	return nil
}

// checkDestination returns an error if r has a destination queue that it cannot use, or lacks one that it needs.
func (r *ActionRequest) checkDestination() error {
	if r.Do != Redrive && r.toOtherQueue() {
		return fmt.Errorf("%w: only a redrive can have a destination queue", ErrBadAction)
	}

	redrivesReady := r.Do == Redrive && r.State == Ready
	if redrivesReady && r.oneStateInPlace() {
		return fmt.Errorf("%w: these messages are already ready; the destination must be another queue", ErrBadAction)
	}
	return nil
}

// toOtherQueue reports whether r's destination differs from its source.
func (r *ActionRequest) toOtherQueue() bool { return r.To != "" && r.To != r.Queue }

// oneStateInPlace reports whether r stays within its queue, and does not select the state live.
func (r *ActionRequest) oneStateInPlace() bool { return !r.toOtherQueue() && !r.Filter.Live }

// keepsDue reports whether KeepDue takes effect, which it does only when delayed messages move to another queue.
func (r *ActionRequest) keepsDue() bool {
	return r.KeepDue && r.State == Delayed && r.toOtherQueue()
}

// Action is a running or finished ActionRequest with its progress. It resumes after a restart or a
// change of master. Once it has ended, Filter.Text and Filter.Search are empty.
type Action struct {
	ID string
	ActionRequest
	Done   int64 // moved or deleted
	Left   int64 // to be done
	Failed int64 // selected, but since moved, changed or unreadable; with Filter.Live or AndDelayed, still matching at the end
	Ended  bool
	Error  string // why it ended early

	DoneDelayed int64 // with Filter.AndDelayed or Live: the part of Done that was found among the delayed messages

	Unread *int64 // as in Preview; nil without Filter.Search, or if an older release ran the action
}

// ChangedError is returned by StartAction and PurgeExpected when the number of matching messages differs from the
// expected one, and by PurgeSelected when messages have arrived or were updated. Now is the current number.
type ChangedError struct{ Now int64 }

// Error returns a message with the current number of matches.
func (e *ChangedError) Error() string {
	return fmt.Sprintf("the messages have changed: %d match now", e.Now)
}

// StartAction starts the bulk action req in the background, on the messages that match its filter now. Nothing starts
// if ctx ends before they are counted.
//
// Errors: ErrBadAction, ErrBadOption, ErrNotFound if there is no such queue, settings.ErrName if req.To
// is not a valid name, a *ChangedError if the count is not req.Expect, and those of any write, such as ErrReadOnly and
// ErrDiskFull.
func (s *Store) StartAction(ctx context.Context, req ActionRequest) (started Action, err error) {
	if err := req.check(); err != nil {
		return Action{}, err
	}
	if err := s.checkFilter(&req.Filter); err != nil {
		return Action{}, err
	}

	if req.Do == Redrive && !req.IncludeExpired {
		req.Filter = req.Filter.ForRedrive(req.State)
	}

	// plan says what to do with which messages. confirm tracks the updates that producers make to them meanwhile.
	plan, confirm, err := s.planAction(&req)
	if err != nil {
		return Action{}, err
	}
	defer s.releaseConfirmation(confirm)

	if err := s.checkActionDestination(plan); err != nil {
		return Action{}, err
	}

	// The number of concurrent actions is limited. Hold a place for this one until it is running.
	if err := s.reserveActionCapacity(); err != nil {
		return Action{}, err
	}
	defer s.releaseActionCapacity(plan)

	count, err := s.countForAction(ctx, &req, plan, confirm)
	if err != nil {
		return Action{}, err
	}
	return s.saveAndLaunchAction(req, plan, count)
}

// checkActionDestination returns an error unless the destination of change is a valid name and, if it is another queue,
// one that workers can address.
func (s *Store) checkActionDestination(change *bulkChange) error {
	destination := settings.Scope{Name: change.to}
	if err := destination.Check(); err != nil {
		return err
	}

	if change.to == change.queue {
		return nil
	}
	return s.checkQueueName([]byte(change.to))
}

// releaseActionCapacity frees the slot that reserveActionCapacity held while an action was being prepared. If the
// action did not start, it also removes change from the running deletes.
func (s *Store) releaseActionCapacity(change *bulkChange) {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	s.actions.reservedSlots--
	if change.action == nil {
		s.actions.forgetDeleteLocked(change)
	}
}

// bulkChange returns the change that each step of the action applies.
func (r *ActionRequest) bulkChange() *bulkChange {
	change := &bulkChange{
		selection: newSelection(r.Queue, r.State, r.Filter),
		to:        cmp.Or(r.To, r.Queue),
		kind:      r.Do,
		reason:    queue.Deleted, // used only if the kind is Delete
		keepDue:   r.keepsDue(),
	}
	change.countedAtMS = r.SelectedMS // messages are selected by counting them
	change.groupLimit = r.GroupLimit  // the limit to set

	// A change of the limit in place skips the messages that already have that limit.
	if r.Filter.Live {
		change.exceptGroupLimit = r.GroupLimit
	}
	return change
}

// CountMessages returns how many messages an action with this state and filter would select now. It returns ErrNotFound
// if there is no such queue.
func (s *Store) CountMessages(ctx context.Context, name []byte, state MessageState, f MessageFilter) (int64, error) {
	return s.countMessages(ctx, name, state, f, nil)
}

// countMessages implements CountMessages. If tally is not nil, it also counts the messages by job class in tally.
func (s *Store) countMessages(
	ctx context.Context, name []byte, state MessageState, filter MessageFilter, tally *classTally,
) (int64, error) {
	if err := s.checkFilter(&filter); err != nil {
		return 0, err
	}

	sel := newSelection(string(name), state, filter)
	sel.classTally = tally

	// Leave out the messages that arrive during the count.
	s.indexMu.Lock()
	s.limitToExistingLocked(&sel)
	s.indexMu.Unlock()

	return s.count(ctx, &sel)
}
