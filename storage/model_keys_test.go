package storage_test

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/storage"
)

var modelKeys = []string{"k0", "k1", "k2"}

// withKey returns the messages of q that have a job key, oldest first.
func (m *model) withKey(q, key string, waiting bool) []*modelMessage {
	some := slices.DeleteFunc(slices.Clone(m.queues[q]), func(x *modelMessage) bool { return x.key != key || waiting && x.receipt != 0 })
	slices.SortFunc(some, func(a, b *modelMessage) int { return cmp.Compare(a.id, b.id) })
	return some
}

// keyHolders is withKey without the canceled members, whose key is free.
func (m *model) keyHolders(q, key string, waiting bool) []*modelMessage {
	return slices.DeleteFunc(m.withKey(q, key, waiting), func(x *modelMessage) bool { return x.canceled })
}

// removeSuperseded removes x, whose delivery has ended, if it is superseded or canceled.
func (m *model) removeSuperseded(q string, x *modelMessage, failed bool) (removed bool) {
	if removed := m.removeCanceled(q, x); removed || !x.superseded {
		return removed
	}
	if m.remove(q, x); failed {
		m.stats(q).TotalAcked++
		m.stats(q).TotalHandled++
	} else {
		m.stats(q).TotalPurged++
	}
	return true
}

// hasSuccessor reports whether x counts as superseded after a restart.
func (m *model) hasSuccessor(q string, x *modelMessage) bool {
	if x.canceled {
		return false
	}
	some := m.keyHolders(q, x.key, false)
	newest := some[len(some)-1]
	return x.key != "" && newest.redriven == 0 && newest.id > max(x.id, x.redriven)
}

// enqueueKeyed is enqueue for a request with a job key. It does not commit.
func (r *modelRun) enqueueKeyed(op modelOp, p storage.PutRequest) error {
	m, q, now := r.m, op.Queue, time.Now()
	m.versions++
	p.Key, p.Body, p.Dedup = op.Key, fmt.Append(p.Body, " ", m.versions), nil
	dedup := fmt.Sprint(q, "keyed", op.N%2)
	if op.Verb == "dedup" {
		p.Mode, p.Dedup = storage.PutMode(op.N%3), []byte(dedup)
	}
	var old *modelMessage
	if some := m.keyHolders(q, op.Key, p.Mode != storage.PutAdd); len(some) > 0 {
		old = some[len(some)-1]
	}
	stagedBefore := storage.Staged(r.s)
	id, err := r.sessions[op.Session].Enqueue([]byte(q), p)
	var want error
	switch {
	case p.Dedup != nil && m.dedup[dedup].After(now):
	case p.Mode == storage.PutAdd && old != nil:
		want = storage.ErrKeyExists
		if b := m.batches[p.Join]; b != nil {
			// If a move has given the key to a member and to another job, the store may find either.
			hasMember := slices.ContainsFunc(m.keyHolders(q, op.Key, false), func(x *modelMessage) bool { return slices.Contains(b.members, x) })
			hasOther := slices.ContainsFunc(m.keyHolders(q, op.Key, false), func(x *modelMessage) bool { return !slices.Contains(b.members, x) })
			if hasOther && (!hasMember || storage.Staged(r.s) > stagedBefore) {
				m.skip(q, p, "key "+p.Key)
			}
		}
	case p.Mode == storage.PutReplace && old == nil:
		want = storage.ErrNotStored
	case err != nil:
	default:
		if p.Dedup != nil {
			m.dedup[dedup] = now.Add(modelOptions().DedupWindow)
		}
		return m.replace(q, old, id, p)
	}
	if err != want || id != 0 {
		return fmt.Errorf("enqueue: got message %d, %v; want none, %v", id, err, want)
	}
	return nil
}

// replace adds the message that the store has made of p, instead of old if that is not nil.
func (m *model) replace(q string, old *modelMessage, id uint64, p storage.PutRequest) error {
	x := &modelMessage{id: id, body: string(p.Body), flags: p.Flags, pri: p.Priority, holder: -1, group: p.Group,
		limit: p.GroupLimit, key: p.Key}
	x.setExpiry(p)
	some := m.withKey(q, p.Key, false)
	for _, y := range some {
		y.superseded = y.receipt != 0
	}
	displaced := old != nil && m.bulk.noteUpdate(old.id) && id != old.id
	isNewest := old != nil && !displaced && old == some[len(some)-1]
	keepsPlace := isNewest && !old.joined && p.Delay == 0 && old.pri == x.pri && old.group == x.group
	if keepsPlace && old.state(time.Now()) == "ready" {
		if id != old.id {
			return fmt.Errorf("got message %d, want an update of %d", id, old.id)
		}
		x.after, x.position, x.due, x.redriven = old.after, old.position, old.due, old.redriven
		*old = *x
		return nil
	}
	if id <= m.lastID {
		return fmt.Errorf("got message %d, want a new one", id)
	}
	if p.Delay > 0 {
		x.due = time.Now().Add(p.Delay)
	}
	if old != nil {
		m.remove(q, old)
		m.stats(q).TotalPurged++
	}
	m.queues[q], m.lastID = append(m.queues[q], x), id
	m.join(x, p)
	m.stats(q).TotalItems++
	return nil
}

// cancel removes the waiting messages with a key, and for the verb "cancellive" the reserved ones too. It does not commit.
func (r *modelRun) cancel(op modelOp) error {
	cancel, onlyWaiting := r.sessions[op.Session].Cancel, true
	if op.Verb == "cancellive" {
		cancel, onlyWaiting = r.sessions[op.Session].CancelLive, false
	}

	want := r.m.withKey(op.Queue, op.Key, onlyWaiting)
	for _, x := range want {
		r.m.remove(op.Queue, x)
		r.m.stats(op.Queue).TotalPurged++
	}
	n, err := cancel([]byte(op.Queue), op.Key)
	if n != len(want) || (n == 0) != (err != nil) || err != nil && err != storage.ErrNotFound {
		return fmt.Errorf("canceled %d, %v, want %d", n, err, len(want))
	}
	return nil
}

// cancelByID cancels a reserved message. If there is none, it tries the newest ID in vain. It does not commit.
func (r *modelRun) cancelByID(op modelOp) error {
	id, want := r.m.lastID, storage.ErrNotFound
	if reserved := r.m.inState(op.Queue, storage.Reserved, time.Now()); len(reserved) > 0 {
		x := reserved[op.N%len(reserved)]
		r.m.remove(op.Queue, x)
		r.m.stats(op.Queue).TotalPurged++
		id, want = x.id, nil
	}

	if err := r.sessions[op.Session].CancelReserved([]byte(op.Queue), id); err != want {
		return fmt.Errorf("canceling message %d: got %v, want %v", id, err, want)
	}
	return nil
}

// burst lets all sessions use one key before any of them commits.
func (r *modelRun) burst(op modelOp) error {
	if err := r.endWait(); err != nil { // the model cannot tell which of the versions it would get
		return err
	}
	rng := rand.New(rand.NewPCG(uint64(op.N), uint64(op.Records)))
	for range 2 + op.N {
		op.Session = rng.IntN(modelSessions)
		p := storage.PutRequest{Mode: storage.PutMode(rng.IntN(5) % 3), Priority: storage.DefaultPriority, Flags: rng.Uint32(),
			Delay: time.Duration(rng.IntN(4)/3) * time.Second, Group: op.Group, GroupLimit: op.Limit}
		if rng.IntN(3) == 0 {
			p.Expire = time.Now().Add(time.Duration(1+rng.IntN(4)) * 1500 * time.Millisecond)
			p.DeleteAtExpiry = p.Flags%2 == 1
		}
		err := r.enqueueKeyed(op, p)
		if err == nil && rng.IntN(6) == 0 {
			err = r.cancel(op)
		}
		if err != nil {
			return err
		}
	}
	return r.same(nil, true)
}

// compareKeys holds every key against the model.
func (r *modelRun) compareKeys() error {
	if !r.variant.keyed {
		return nil
	}
	c := r.s.NewSession()
	defer c.Close()
	for _, q := range []string{"a", "b"} {
		for _, key := range modelKeys {
			got, err := c.KeyInfo([]byte(q), key)
			some := r.m.keyHolders(q, key, false)
			if len(some) == 0 && errors.Is(err, storage.ErrNotFound) {
				continue
			}
			if err != nil || len(some) == 0 {
				return fmt.Errorf("key %s of queue %s: got %+v, %v, want %d messages", key, q, got, err, len(some))
			}
			x := some[len(some)-1]
			if got.ID != x.id || got.State.String() != x.state(time.Now()) || got.Deliveries != x.deliveries {
				return fmt.Errorf("key %s of queue %s: got %+v, want %+v", key, q, got, x)
			}
			if got.State == storage.Delayed && !got.Due.Equal(x.due) {
				return fmt.Errorf("key %s of queue %s: due at %v, want %v", key, q, got.Due, x.due)
			}
		}
	}
	return nil
}

// genKeyOps gives keys to most enqueues of ops, and adds steps that use them.
func genKeyOps(seed uint64, ops []modelOp) (keyed []modelOp) {
	rng := rand.New(rand.NewPCG(seed, 1))
	verbs := strings.Fields("put put put put add add replace delay ttl dedup dedup cancel cancellive cancelid burst burst")
	for _, op := range ops {
		op.Key = modelKeys[rng.IntN(len(modelKeys))]
		if rng.IntN(3) == 0 {
			more := op
			more.Verb, more.N, more.Replica = verbs[rng.IntN(len(verbs))], rng.IntN(6), replicaVerbs[rng.IntN(len(replicaVerbs))]
			keyed = append(keyed, more)
		}
		if rng.IntN(3) == 0 {
			op.Key = ""
		}
		keyed = append(keyed, op)
	}
	return keyed
}

func TestModelOfKeys(t *testing.T) {
	for name, setup := range map[string]modelRun{
		"plain":        {},
		"window of 1":  {variant: modelVariant{window: 1}, sync: storage.SyncNever},
		"in a cluster": {variant: modelVariant{window: 1}, cluster: &fakeConsensus{}},
		"with groups":  {variant: modelVariant{grouped: true, longSkips: true, window: 1, groupBytes: -1}},
	} {
		t.Run(name, func(t *testing.T) {
			setup.variant.keyed = true
			gen := genModelOps
			if setup.variant.grouped {
				gen = genGroupOps
			}
			first, own := testmode.Seed(t), 1000*uint64(len(name))
			for i := range cmp.Or(*modelRuns, testmode.Size[uint64](20, 1)) {
				if ops := genKeyOps(first+i, gen(first+i+own)); playModel(t, setup, ops) != nil {
					ops, err := shrinkModel(t, setup, ops)
					t.Fatalf("-model.seed %d: %v\nafter %v", first+i, err, ops)
				}
			}
		})
	}
}

// TestModelOfSuccessors sets the keys of running jobs far more often than the other models.
func TestModelOfSuccessors(t *testing.T) {
	verbs := strings.Fields("put put put put put put delay ttl lease lease lease lease get get get ack fail faillater release requeue cas retry retry bury " +
		"close giveback return cancel cancellive cancelid kick redrive limit backoff sleep " +
		"checkpoint restart crash handover switchover failover")
	setup, first := modelRun{variant: modelVariant{keyed: true, grouped: true, longSkips: true, window: 1}}, testmode.Seed(t)
	for i := range cmp.Or(*modelRuns, testmode.Size[uint64](10, 1)) {
		rng, ops := rand.New(rand.NewPCG(first+i, 3)), genGroupOps(first+i)
		for j := range ops {
			ops[j].Verb, ops[j].Key, ops[j].Session = verbs[rng.IntN(len(verbs))], modelKeys[rng.IntN(2)], rng.IntN(2)
		}
		if playModel(t, setup, ops) != nil {
			ops, err := shrinkModel(t, setup, ops)
			t.Fatalf("-model.seed %d: %v\nafter %v", first+i, err, ops)
		}
	}
}
