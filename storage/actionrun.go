package storage

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"time"

	"qserver/storage/checkpoint"
	"qserver/storage/queue"
)

const (
	actionsMost    = 16      // at a time
	actionsKept    = 100     // including ended ones
	maxActionBytes = 1 << 20 // a larger request is not logged
)

// actions tracks the goroutines that run actions on the master. The committer's lock guards it.
type actions struct {
	ctx      context.Context
	stop     context.CancelFunc            // interrupts all
	running  map[string]context.CancelFunc // by id
	counting int                           // requests that have a slot, but have not started
	resume   bool                          // false during recovery, and in a passive store

	selections []selection // newest first
}

func newActions() actions {
	ctx, stop := context.WithCancel(context.Background())
	return actions{ctx: ctx, stop: stop, running: make(map[string]context.CancelFunc)}
}

// interruptLocked ensures that the goroutine of an action stages nothing more.
func (as *actions) interruptLocked(id string) {
	if interrupt := as.running[id]; interrupt != nil {
		interrupt()
		delete(as.running, id)
	}
}

// reserveActionSlot fails if no action can start now. Otherwise the caller must decrement actions.counting.
func (s *Store) reserveActionSlot() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.refusedLocked(); err != nil {
		return err
	}
	if n := len(s.actions.running) + s.actions.counting; n >= actionsMost {
		all, oldest := s.allProgressLocked(), "still counting its messages"
		if i := slices.IndexFunc(all, func(p actionProgress) bool { return !p.Ended }); i >= 0 {
			oldest = all[i].id
		}
		return fmt.Errorf("%d actions are running: wait for one to finish, or stop one; the oldest is %s", n, oldest)
	}
	s.actions.counting++
	return nil
}

// beginAction records and starts an action for the n messages up to until.
func (s *Store) beginAction(r ActionRequest, until uint64, n int64) (Action, error) {
	request, err := encodeRequest(r)
	if err != nil {
		return Action{}, fmt.Errorf("%w: %w", ErrBadAction, err)
	}
	ids, _ := json.Marshal(r.Filter.IDs) // numbers cannot fail
	size := len(request) + len(ids)
	if err := s.ownSession().lockForAcks(requestRecords(size)); err != nil {
		return Action{}, err
	}
	err = s.refusedLocked()
	if err == nil && r.Do == Redrive && n > 0 && s.quorum.refuses() {
		err = ErrFewSlaves // a running action would wait for them
	}
	if err != nil {
		s.unlockIndex()
		return Action{}, err
	}
	p := actionProgress{Number: 1, Until: until, Total: n, Volatile: !s.canLogActionLocked(size)}
	all := s.allProgressLocked()
	if len(all) > 0 {
		p.Number += all[len(all)-1].Number
	}
	p.id = strconv.FormatInt(time.Now().UnixMilli(), 36) + "-" + strconv.FormatInt(p.Number, 10)
	s.pruneActionsLocked(all)
	s.saveActionLocked(&p, request, ids)
	s.launchLocked(p, false)
	s.unlockIndex()
	r.Filter.IDs = nil
	return p.action(r), s.commitAdmin()
}

// requestRecords is the log space for starting an action whose request has size bytes, in units of ackBytes.
func requestRecords(size int) int64 {
	return int64(min(size, maxActionBytes))/ackBytes + 2*progressRecords
}

func (s *Store) canLogActionLocked(size int) bool {
	return s.ix.Format() >= queue.Format3 && size <= maxActionBytes
}

func (s *Store) saveActionLocked(p *actionProgress, request, ids []byte) {
	s.setActionLocked(p, requestPrefix, request)
	s.setActionLocked(p, idsPrefix, ids)
	s.saveProgressLocked(p)
}

// resumeActions continues the unfinished actions, now and whenever this server becomes the master.
func (s *Store) resumeActions() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.actions.resume = true
	s.resumeActionsLocked()
}

func (s *Store) resumeActionsLocked() {
	if !s.actions.resume || s.refusedLocked() != nil {
		return
	}
	for id := range s.actions.running { // left over from an earlier term
		s.actions.interruptLocked(id)
	}
	for _, p := range s.allProgressLocked() {
		if !p.Ended {
			s.launchLocked(p, true)
		}
	}
}

// actionRun is the state of the goroutine that runs an action.
type actionRun struct {
	actionProgress
	s            *Store
	ctx          context.Context
	request, ids []byte
}

func (s *Store) launchLocked(p actionProgress, resumed bool) {
	r := &actionRun{actionProgress: p, s: s, request: s.ix.Admin(requestPrefix + p.id), ids: s.ix.Admin(idsPrefix + p.id)}
	r.ctx, s.actions.running[p.id] = context.WithCancel(s.actions.ctx)
	s.wg.Go(func() { r.finish(r.steps(resumed)) })
}

// steps moves the remaining messages.
func (r *actionRun) steps(resumed bool) error {
	s := r.s
	request, err := decodeRequest(r.request)
	if err = cmp.Or(err, json.Unmarshal(r.ids, &request.Filter.IDs), request.check()); err != nil {
		return fmt.Errorf("cannot read the stored request: %w", err)
	}
	mv := request.move()
	mv.until, mv.run = r.Until, r
	if resumed {
		s.log.Info("resuming an action", "id", r.id, "queue", request.Queue, "done", r.Done, "total", r.Total)
		if mv.state != Reserved {
			if _, err := s.bringUp([]byte(mv.from), lanes[mv.state]); err != nil && !errors.Is(err, ErrNotFound) {
				return err
			}
		}
	}
	step := moveStep
	if request.Rate > 0 {
		step = int(max(1, min(moveStep, request.Rate/10)))
	}
	for c, due := s.ownSession(), time.Now(); r.ctx.Err() == nil; {
		if mv.state == Delayed { // old messages that fail meanwhile join this state, and were not counted
			if step = int(min(int64(step), r.Total-r.Done)); step <= 0 {
				return nil
			}
		}
		s.checkpointer.keepAhead()
		moved, _, done, err := c.moveSome(&mv, r.At, step)
		switch {
		case errors.Is(err, ErrFewSlaves): // normal around a restart or a promotion
			due = time.Now().Add(time.Second)
		case err != nil || done:
			return err
		case request.Rate > 0:
			due = due.Add(time.Duration(float64(moved) / request.Rate * float64(time.Second)))
		}
		select {
		case <-r.ctx.Done():
		case <-time.After(time.Until(due)):
		}
	}
	return r.ctx.Err()
}

// interrupted returns an error if no further step may run. Like the two methods below, it does nothing for a move without an action.
func (r *actionRun) interrupted() error {
	if r == nil {
		return nil
	}
	return r.ctx.Err()
}

// beginStepLocked must directly precede the records of a step: see settleActionsLocked.
func (r *actionRun) beginStepLocked() {
	if r != nil {
		r.StepLSN = r.s.staged + 1
		r.s.saveProgressLocked(&r.actionProgress)
	}
}

// endStepLocked must follow the records of a step before the lock is released.
func (r *actionRun) endStepLocked(c *Session, moved int, next checkpoint.Place) {
	if r == nil {
		return
	}
	if next == (checkpoint.Place{}) { // the last step: a successor must not start over
		next.Order = math.MaxUint64
	}
	s := r.s
	r.Done, r.At, r.StepLSN = r.Done+int64(moved), next, 0
	if size := len(r.request) + len(r.ids); r.Volatile && s.canLogActionLocked(size) && s.admission.acksFitLocked(requestRecords(size)) {
		r.Volatile = false // the format was upgraded
		s.saveActionLocked(&r.actionProgress, r.request, r.ids)
	} else {
		s.saveProgressLocked(&r.actionProgress)
	}
	c.pending.applied = s.staged
}

// finish records the result, unless the action was canceled or is left to the next master.
func (r *actionRun) finish(err error) {
	s := r.s
	s.mu.Lock()
	ends := r.ctx.Err() == nil && (r.Volatile || s.refusedLocked() == nil)
	if ends {
		s.endActionLocked(&r.actionProgress, err)
	}
	s.mu.Unlock()
	if ends {
		_ = s.commitAdmin() // after a failure, the next master ends it
	}
}

// CancelAction ends an action early. Once it has returned nil, the action never resumes. Errors: ErrNotFound, and those of a write.
func (s *Store) CancelAction(id string) error {
	s.mu.Lock()
	p, ok := s.progressLocked(id)
	refused := s.refusedLocked()
	if ok && !p.Ended && (p.Volatile || refused == nil) {
		s.endActionLocked(&p, errors.New("stopped"))
	}
	s.mu.Unlock()
	switch {
	case !ok:
		return ErrNotFound
	case p.Volatile:
		return nil
	case refused != nil:
		return refused
	}
	return s.commitAdmin()
}

// StopAction reports whether CancelAction succeeds.
func (s *Store) StopAction(id string) bool { return s.CancelAction(id) == nil }
