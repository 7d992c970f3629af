package storage_test

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/storage"
	"qserver/storage/queue"
)

// modelBatch lists its members, and looks at what has become of each. The store only counts.
type modelBatch struct {
	state    queue.BatchState
	canceled bool
	members  []*modelMessage
	dueBy    time.Time // zero: it is not drained

	remembered map[string]time.Time // until when: the dedup IDs of members, and the skipped jobs
}

func (b *modelBatch) remembers(what string) bool {
	return b != nil && b.remembered[what].After(time.Now())
}

// skip counts p, which a job outside its batch has kept from being stored, unless it was counted recently.
func (m *model) skip(q string, p storage.PutRequest, what string) {
	if b := m.batches[p.Join]; b != nil && !b.remembers(q+what) {
		b.remembered[q+what] = time.Now().Add(modelOptions().DedupWindow)
		b.members = append(b.members, new(modelMessage))
		m.stats(q).TotalItems++
		m.stats(q).TotalPurged++
	}
}

// noteLoss aborts the batches, because the next master cannot know whether it has all records. In a cluster, it can.
func (r *modelRun) noteLoss() {
	for _, b := range r.m.batches {
		if r.cluster == nil {
			b.state = queue.BatchAborted
		}
	}
}

func modelBatchName(op modelOp) storage.BatchName {
	return storage.BatchName{Queue: "callbacks", Name: fmt.Sprint("b", op.Records%2)}
}

func (m *model) batchStatus(name storage.BatchName) storage.BatchStatus {
	b := m.batches[name]
	status := storage.BatchStatus{BatchName: name, State: b.state, Canceled: b.canceled, Total: int64(len(b.members))}
	for _, x := range b.members {
		switch {
		case slices.Contains(m.queues["a"], x) || slices.Contains(m.queues["b"], x):
			x.buried = false
			status.Pending++
		case x.acked:
			status.Done++
		case x.buried:
			status.Dead++
		default:
			status.Removed++
		}
	}
	return status
}

// join makes x a member of the batch that p names, if any.
func (m *model) join(x *modelMessage, p storage.PutRequest) {
	if b := m.batches[p.Join]; b != nil {
		x.joined = true
		b.members = append(b.members, x)
	}
}

func (m *model) cancelBatch(b *modelBatch) {
	b.state, b.canceled = queue.BatchAborted, true
	for _, q := range []string{"a", "b"} {
		for _, x := range b.members {
			if slices.Contains(m.queues[q], x) {
				if x.canceled = true; x.receipt == 0 {
					m.removeCanceled(q, x)
				}
			}
		}
	}
}

// removeCanceled removes x, which may be nil, if it is canceled.
func (m *model) removeCanceled(q string, x *modelMessage) (removed bool) {
	if x == nil || !x.canceled {
		return false
	}
	m.remove(q, x)
	m.stats(q).TotalPurged++
	return true
}

// answer returns x, to which its worker replies, or nil if that only removes it because it is canceled.
func (m *model) answer(q string, x *modelMessage) *modelMessage {
	if m.removeCanceled(q, x) {
		m.leave(q, x.receipt)
		return nil
	}
	return x
}

// joinable reports whether a job can join the named batch.
func (m *model) joinable(name storage.BatchName) bool {
	return m.batches[name] != nil && !m.batches[name].canceled
}

func (r *modelRun) stepBatch(op modelOp) error {
	c, name := r.sessions[op.Session], modelBatchName(op)
	b := r.m.batches[name]
	var got, want error
	switch {
	case op.Verb == "openbatch":
		got = c.OpenBatch(name, storage.PutRequest{Body: []byte(name.Name)}, 1000*time.Hour)
		if b != nil {
			want = storage.ErrBatchExists
		} else {
			r.m.batches[name] = &modelBatch{remembered: map[string]time.Time{}}
		}
	case b == nil:
		got, want = c.CloseBatch(name), storage.ErrNotFound
	case op.Verb == "deletebatch" && b.canceled && r.m.batchStatus(name).Pending > 0:
		if got = c.DeleteBatch(name); errors.Is(got, storage.ErrBatchAborted) {
			got = nil
		} else {
			want = storage.ErrBatchAborted
		}
	case op.Verb == "deletebatch":
		got = c.DeleteBatch(name)
		delete(r.m.batches, name)
	case op.Verb == "cancelbatch":
		_, got = c.CancelBatch(name, 0, inAnyQueue)
		r.m.cancelBatch(b)
	case op.Verb == "abortbatch":
		got, b.state = c.AbortBatch(name), queue.BatchAborted
	case b.state == queue.BatchAborted:
		got, want = c.CloseBatch(name), storage.ErrBatchAborted
	default:
		got, b.state = c.CloseBatch(name), queue.BatchClosed
	}
	if got != want {
		return fmt.Errorf("got %v, want %v", got, want)
	}
	return c.Commit()
}

// compareBatches takes the callbacks, and holds them and the unfinished batches of both stores against the model.
func (r *modelRun) compareBatches() error {
	if r.s.Format() < queue.Format5 {
		return nil
	}
	if err := storage.Flush(r.s); err != nil {
		return err
	}
	synctest.Wait()
	if got, want := batchStatuses(r.replica.s), batchStatuses(r.s); r.replica.s.Position() == r.s.Position() && !reflect.DeepEqual(got, want) {
		return fmt.Errorf("the replica has the batches %+v, want %+v", got, want)
	}

	results, err := takeCallbacks(r.s)
	for _, got := range results {
		if r.m.batches[got.BatchName] == nil {
			return fmt.Errorf("got the callback %+v, want none", got)
		}
		if want := r.m.batchStatus(got.BatchName); got != want || want.State == queue.BatchOpen {
			return fmt.Errorf("got the callback %#v of the batch %#v", got, want)
		}
		delete(r.m.batches, got.BatchName)
	}

	want := map[storage.BatchName]storage.BatchStatus{}
	for name, b := range r.m.batches {
		want[name] = r.m.batchStatus(name)
		switch {
		case b.state == queue.BatchOpen, want[name].Pending > 0:
			b.dueBy = time.Time{}
		case b.dueBy.IsZero():
			b.dueBy = time.Now().Add(time.Second)
		case time.Now().After(b.dueBy):
			return fmt.Errorf("got no callback of %#v", want[name])
		}
	}
	if got := batchStatuses(r.s); !reflect.DeepEqual(got, want) {
		return fmt.Errorf("batches:\n got %#v\nwant %#v", got, want)
	}
	return errors.Join(err, storage.Flush(r.s))
}

// genBatchOps adds steps that open and end batches. Any enqueue joins the batch of its step, if that exists.
func genBatchOps(seed uint64, ops []modelOp) []modelOp {
	rng := rand.New(rand.NewPCG(seed, 4))
	verbs := strings.Fields("openbatch openbatch openbatch openbatch openbatch closebatch closebatch closebatch abortbatch cancelbatch deletebatch add add ttl dedup dedup")
	all := []modelOp{{Verb: "openbatch"}, {Verb: "openbatch", Records: 1}}
	for _, op := range ops {
		all = append(all, op)
		if rng.IntN(4) == 0 {
			op.Verb = verbs[rng.IntN(len(verbs))]
			all = append(all, op)
		}
	}
	return append(all, modelOp{Verb: "closebatch"}, modelOp{Verb: "closebatch", Records: 1})
}

func TestModelOfBatches(t *testing.T) {
	for name, cluster := range map[string]*fakeConsensus{"with a slave": nil, "in a cluster": {}} {
		t.Run(name, func(t *testing.T) {
			setup, first := modelRun{variant: modelVariant{keyed: true, window: 1}, cluster: cluster}, testmode.Seed(t)
			for i := range cmp.Or(*modelRuns, testmode.Size[uint64](20, 1)) {
				if ops := genBatchOps(first+i, genKeyOps(first+i, genModelOps(first+i))); playModel(t, setup, ops) != nil {
					ops, err := shrinkModel(t, setup, ops)
					t.Fatalf("-model.seed %d: %v\nafter %v", first+i, err, ops)
				}
			}
		})
	}
}
