package storage_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"qserver/internal/testmode"
	"qserver/storage"
)

// modelBulk is a delete or a move of ready messages, with other commands between its count, its start and its steps. The model does not
// predict which messages a step takes, since that depends on checkpoints. It checks that the step was allowed to take them.
type modelBulk struct {
	request storage.ActionRequest
	id      string          // "": not started
	allowed map[uint64]bool // nil: there is no action
	done    int64
}

// noteUpdate records an update by job key, and reports whether the store may give the job a new ID.
func (b *modelBulk) noteUpdate(id uint64) bool {
	if b.request.Do != storage.Delete || !b.allowed[id] {
		return false
	}
	delete(b.allowed, id)
	return b.id != ""
}

// stepBulk counts, starts or continues the action.
func (r *modelRun) stepBulk(op modelOp) (err error) {
	b, ctx := &r.m.bulk, context.Background()
	if b.allowed == nil {
		some := r.m.queues[op.Queue]
		if len(some) < 2 {
			return nil
		}
		b.request, b.allowed = storage.ActionRequest{Queue: op.Queue, Do: storage.Delete, Expect: -1, Rate: 1e-7}, map[uint64]bool{}
		if op.N > 3 {
			b.request.Do, b.request.To = storage.Redrive, map[string]string{"a": "b", "b": "a"}[op.Queue]
		}
		confirm := op.N%2 == 0
		for _, x := range some {
			b.allowed[x.id] = !confirm || x.state(time.Now()) == "ready"
		}
		if confirm {
			_, b.request.Selection, err = r.s.SelectMessages(ctx, []byte(op.Queue), storage.Ready, storage.MessageFilter{})
			return err
		}
	}
	if err := r.endWait(); err != nil {
		return err
	}
	var a storage.Action
	var done bool
	if b.id == "" {
		a, err = r.s.StartAction(ctx, b.request)
		b.id = a.ID
	} else {
		done, err = storage.StepAction(r.s, b.id, 1+op.N/2)
	}
	synctest.Wait()
	if err = cmp.Or(err, r.followBulk()); err != nil || !done {
		return err
	}
	return r.endBulk()
}

// followBulk applies the action's last step to the model.
func (r *modelRun) followBulk() error {
	b, q := &r.m.bulk, r.m.bulk.request.Queue
	for _, x := range r.m.inState(q, storage.Ready, time.Now()) {
		if _, err := r.s.Message([]byte(q), x.id, 0); err == nil {
			continue
		} else if !errors.Is(err, storage.ErrNotFound) || !b.allowed[x.id] {
			return fmt.Errorf("the action must spare message %d: %w", x.id, err)
		}
		b.done++
		r.m.stats(q).TotalPurged++
		r.m.deleteOrMove(b.request, x)
	}
	if a, _ := r.s.ActionByID(b.id); a.Done != b.done || a.Error != "" {
		return fmt.Errorf("got %+v, want %d done", a, b.done)
	}
	return nil
}

func (r *modelRun) endBulk() error {
	id := r.m.bulk.id
	if r.m.bulk = (modelBulk{}); id == "" {
		return nil
	}
	return r.s.CancelAction(id)
}

// genBulkOps adds the steps of bulk actions to ops, and enqueues for them to meet.
func genBulkOps(seed uint64, ops []modelOp) (all []modelOp) {
	rng := rand.New(rand.NewPCG(seed, 2))
	for _, op := range ops {
		more := op
		more.N, more.Key = rng.IntN(6), modelKeys[rng.IntN(len(modelKeys))]
		more.Verb = []string{"bulk", "put", "put", "", ""}[rng.IntN(5)]
		if more.Verb != "" {
			all = append(all, more)
		}
		all = append(all, op)
	}
	return all
}

func TestModelOfBulkActions(t *testing.T) {
	for name, gen := range map[string]func(uint64) []modelOp{"plain": genModelOps, "with groups": genGroupOps} {
		t.Run(name, func(t *testing.T) {
			setup, first := modelRun{variant: modelVariant{keyed: true, grouped: name != "plain"}}, testmode.Seed(t)
			for i := range cmp.Or(*modelRuns, testmode.Short(testmode.Size[uint64](10, 2), 1)) {
				if ops := genBulkOps(first+i, genKeyOps(first+i, gen(first+i))); playModel(t, setup, ops) != nil {
					ops, err := shrinkModel(t, setup, ops)
					t.Fatalf("seed %d: %v\nafter %v", first+i, err, ops)
				}
			}
		})
	}
}
