package storage_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/storage"
)

// modelBulk is a bulk action, with other commands and restarts between its count, its start and its steps. The model does not predict
// which messages a step takes, since that depends on checkpoints. It checks that the step was allowed to take them, and that the action
// leaves none that stayed as they were.
type modelBulk struct {
	request storage.ActionRequest
	id      string                  // "": not started
	allowed map[uint64]bool         // nil: there is no action
	owed    map[uint64]modelMessage // as they were counted
	done    int64
}

var modelActions = []storage.ActionRequest{
	{State: storage.Ready, Do: storage.Delete},
	{State: storage.Ready, Do: storage.Delete, Filter: storage.MessageFilter{AndDelayed: true}},
	{State: storage.Ready, Do: storage.Redrive},
	{State: storage.Delayed, Do: storage.Delete},
	{State: storage.Delayed, Do: storage.Redrive},
	{State: storage.Delayed, Do: storage.Redrive, KeepDue: true},
	{State: storage.Delayed, Do: storage.MarkDead},
	{State: storage.Dead, Do: storage.Delete},
	{State: storage.Dead, Do: storage.Redrive},
	{State: storage.Reserved, Do: storage.Release},
}

// noteUpdate records an update by job key, and reports whether the store may give the job a new ID.
func (b *modelBulk) noteUpdate(id uint64) bool {
	if b.request.Do != storage.Delete || b.request.State == storage.Dead || !b.allowed[id] {
		return false
	}
	delete(b.allowed, id)
	return b.id != ""
}

// noteTaken records a delivery or a move. A later reservation or death of that message is not the selected one.
func (b *modelBulk) noteTaken(id uint64) {
	if delete(b.owed, id); b.request.State == storage.Reserved || b.request.State == storage.Dead {
		delete(b.allowed, id)
	}
}

// candidates returns the messages that are in a state of the request now.
func (m *model) candidates(r storage.ActionRequest) []*modelMessage {
	some := slices.Clone(m.inState(r.Queue, r.State, time.Now()))
	if r.Filter.AndDelayed {
		some = append(some, m.inState(r.Queue, storage.Delayed, time.Now())...)
	}
	return some
}

// chooseBulk chooses an action that needs several steps, if there is one, and may count its messages.
func (r *modelRun) chooseBulk(op modelOp) (err error) {
	var possible []storage.ActionRequest
	for _, a := range modelActions {
		if a.Queue, a.Expect, a.Rate = op.Queue, -1, 1e-7; a.Do == storage.Redrive {
			a.To = map[string]string{"a": "b", "b": "a"}[op.Queue]
		}
		a.Filter.SkipExpired = a.State == storage.Dead
		by := modelSelectors[len(r.m.queues[op.Queue])%len(modelSelectors)]
		if a.Filter.Class, a.Filter.Search = by.Class, by.Search; len(selectedBy(by, r.m.candidates(a))) >= 2 {
			possible = append(possible, a)
		}
	}
	if possible == nil {
		return nil
	}
	a, confirm := possible[(6*op.Records+op.N)/2%len(possible)], op.N%2 == 0
	if confirm {
		_, a.Selection, err = r.s.SelectMessages(context.Background(), []byte(a.Queue), a.State, a.Filter)
	}
	b := modelBulk{request: a, allowed: map[uint64]bool{}, owed: map[uint64]modelMessage{}}
	for _, x := range r.m.queues[a.Queue] {
		b.allowed[x.id] = a.Filter.AndDelayed || !confirm && a.State == storage.Ready
	}
	for _, x := range selectedBy(a.Filter, r.m.candidates(a)) {
		if b.allowed[x.id] = true; a.State != storage.Ready || a.Filter.AndDelayed || x.due.IsZero() { // a new master may see a due time late
			b.owed[x.id] = *x
		}
	}
	r.m.bulk = b
	return err
}

// stepBulk counts, starts or continues the action.
func (r *modelRun) stepBulk(op modelOp) (err error) {
	b := &r.m.bulk
	if b.allowed == nil && op.Limit != 0 && op.N%3 == 1 && len(r.m.queues[op.Queue]) > 0 {
		return r.changeLimits(op)
	}
	if b.allowed == nil {
		if err := r.chooseBulk(op); err != nil || b.allowed == nil || b.request.Selection != "" {
			return err
		}
	}
	if err := r.endWait(); err != nil {
		return err
	}
	resume := false // only the action's own goroutine ends a pass
	switch {
	case b.id == "":
		var a storage.Action
		a, err = r.s.StartAction(context.Background(), b.request)
		b.id = a.ID
	case b.request.Filter.AndDelayed:
		resume = true
	default:
		resume, err = storage.StepAction(r.s, b.id, 1+op.N/2)
	}
	if resume {
		storage.ResumeActionsNow(r.s)
	}
	return cmp.Or(err, r.followBulk())
}

// resumeBulk follows a restart, which forgets a count, and makes a running action take a step.
func (r *modelRun) resumeBulk() error {
	if r.m.bulk.id == "" {
		r.m.bulk = modelBulk{}
		return nil
	}
	if r.m.bulk.request.Filter.AndDelayed { // it may wait 50 ms for the timekeeper; the model's times are multiples of 100 ms
		time.Sleep(90 * time.Millisecond)
		defer time.Sleep(10 * time.Millisecond)
	}
	return r.followBulk()
}

// changeLimits gives all grouped messages of a queue the limit of op.
func (r *modelRun) changeLimits(op modelOp) error {
	if err := r.endWait(); err != nil {
		return err
	}
	for _, x := range r.m.queues[op.Queue] {
		if options := r.m.groups[op.Queue].options; x.group != "" && x.limit != op.Limit {
			x.limit, options[x.group] = op.Limit, append(options[x.group], op.Limit)
		}
	}
	_, err := r.s.StartAction(context.Background(), storage.ActionRequest{Queue: op.Queue, Filter: liveFilter, GroupLimit: op.Limit, Expect: -1})
	synctest.Wait()
	return err
}

// followBulk applies the action's last step to the model.
func (r *modelRun) followBulk() error {
	synctest.Wait()
	m, b, q := r.m, &r.m.bulk, r.m.bulk.request.Queue
	a, _ := r.s.ActionByID(b.id)
	for _, x := range m.candidates(b.request) {
		got, err := r.s.Message([]byte(q), x.id, 0)
		if err != nil && !errors.Is(err, storage.ErrNotFound) {
			return err
		}
		if err == nil && (got.State == b.request.State || b.request.Filter.AndDelayed) {
			replaced := b.request.State == storage.Delayed && a.Failed == 0 // by retries, since it takes no more than it has counted
			if a.Ended && b.owed[x.id] == *x && !replaced {
				return fmt.Errorf("%+v has left message %d", a, x.id)
			}
			continue
		}
		if !b.allowed[x.id] || !x.selectedBy(b.request.Filter) {
			return fmt.Errorf("%+v must spare message %d", a, x.id)
		}
		b.done++
		m.act(b.request, x)
	}
	if a.Done != b.done || a.Error != "" {
		return fmt.Errorf("got %+v, want %d done", a, b.done)
	}
	if a.Ended {
		m.bulk = modelBulk{}
	}
	return nil
}

// genBulkOps adds the steps of bulk actions to ops, and messages in every state for them to meet.
func genBulkOps(seed uint64, ops []modelOp) (all []modelOp) {
	rng := rand.New(rand.NewPCG(seed, 2))
	verbs := strings.Fields("bulk bulk bulk put put put delay delay lease get+bury")
	for _, op := range ops {
		more := op
		more.N, more.Key = rng.IntN(6), modelKeys[rng.IntN(len(modelKeys))]
		if more.Verb = verbs[rng.IntN(len(verbs))]; rng.IntN(3) == 0 {
			more.Key = ""
		}
		all = append(all, more, op)
	}
	return all
}

func TestModelOfBulkActions(t *testing.T) {
	for name, gen := range map[string]func(uint64) []modelOp{"plain": genModelOps, "with groups": genGroupOps} {
		t.Run(name, func(t *testing.T) {
			setup, first := modelRun{variant: modelVariant{keyed: true, grouped: name != "plain"}}, testmode.Seed(t)
			for i := range cmp.Or(*modelRuns, testmode.Size[uint64](10, 1)) {
				if ops := genBulkOps(first+i, genKeyOps(first+i, gen(first+i))); playModel(t, setup, ops) != nil {
					ops, err := shrinkModel(t, setup, ops)
					t.Fatalf("seed %d: %v\nafter %v", first+i, err, ops)
				}
			}
		})
	}
}
