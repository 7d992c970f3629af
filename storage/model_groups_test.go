package storage_test

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/storage"
	"qserver/storage/settings"
)

// modelVariant is how little of the message groups the two stores keep in memory.
type modelVariant struct {
	window     int   // 0: that of modelOptions
	groupBytes int64 // for groups without slots or messages in memory; 0: the default; negative: none
	longSkips  bool  // no read ends among deleted rows, which would cost a turn
	grouped    bool
	keyed      bool
}

func (r *modelRun) stress(s *storage.Store) {
	storage.StressRuns(s)
	if r.variant.longSkips {
		storage.SetSkipBytes(s, 0)
	}
	if n := r.variant.groupBytes; n != 0 {
		storage.LimitGroups(s, max(0, n))
	}
}

func (r *modelRun) turn(q string, skips bool) modelTurn {
	// A read that ends among deleted rows costs its group the turn. The same holds for the messages without a group: see SkipCold.
	if g := r.m.groups[q]; !r.variant.longSkips {
		clear(g.passedBy)
		g.owed = ""
	}
	return r.m.turn(q, skips)
}

// settle lets the model catch up with what the store does by itself.
func (r *modelRun) settle() error {
	err := r.serveWaiter()
	r.m.tick(time.Now())
	for q := range r.m.groups {
		r.turn(q, false) // notes the groups that have stopped waiting
	}
	return err
}

// awaitAck applies the ack of x if its group has no limit. Such an ack may be answered early, and x counts as reserved until it is applied.
func (r *modelRun) awaitAck(q string, x *modelMessage) error {
	if x == nil || r.m.limitOf(q, x) != settings.GroupUnlimited {
		return nil
	}
	return storage.Flush(r.s)
}

// peekBefore returns the ID that the get of op must deliver according to a peek; 0: any.
func (r *modelRun) peekBefore(op modelOp) (uint64, error) {
	if !r.variant.grouped || op.N%3 != 0 || r.m.skips(op.Session, op.Queue) {
		return 0, nil
	}
	d, _, err := r.sessions[op.Session].Peek([]byte(op.Queue))
	return d.ID, err
}

// set changes a setting that groups depend on.
func (r *modelRun) set(op modelOp) error {
	g := r.m.groups[op.Queue]
	return r.s.ChangeSettings(settings.Scope{Name: op.Queue}, func(v *settings.Values) error {
		switch op.Verb {
		case "grouplimit":
			g.limit = []settings.GroupLimit{0, 1, 2, settings.GroupUnlimited, settings.GroupOrdered, settings.GroupOrdered}[op.N]
			return v.Parse("group_limit", []string{"", "1", "2", "none", "ordered", "ordered"}[op.N])
		case "backoff":
			g.backoff = []time.Duration{0, 200 * time.Millisecond, 3 * time.Second}[op.N%3]
			g.hasBackoff = op.N != 0
			return v.Parse("backoff", []string{"", "fixed:200ms", "fixed:3s", "none", "fixed:200ms", "fixed:3s"}[op.N])
		case "maxreserved":
			g.maxReserved = max(0, op.N-2)
			return v.Parse("max_reserved", []string{"", "1", "2", "3"}[g.maxReserved])
		}
		g.paused = op.N == 5
		v.Has, v.Pause = v.Has|settings.HasPause, settings.Pause{Reserve: g.paused}
		return nil
	})
}

// modelWaiter is a waiting get.
type modelWaiter struct {
	op     modelOp
	w      *storage.Waiter
	states map[*modelMessage]string // of its queue's messages, when it was last seen waiting
}

// wait ends the waiting session's last delivery, and lets it wait if there is no message for it.
func (r *modelRun) wait(op modelOp) error {
	if r.waiter != nil {
		return nil
	}
	op.Session = modelSessions
	for _, q := range []string{"a", "b"} {
		end := op
		end.Verb, end.Queue = []string{"ack", "ack", "faillater"}[op.N%3], q
		if err := r.step(end); err != nil {
			return err
		}
	}
	if err := r.reserve(op); err != nil || len(r.m.heldBy(r.m.owners[op.Session])) > 0 {
		return err
	}
	w := r.sessions[op.Session].Wait([][]byte{[]byte(op.Queue)}, []storage.ReserveOptions{{}}, func() {})
	r.waiter = &modelWaiter{op: op, w: w, states: r.m.states(op.Queue)}
	return nil
}

func (m *model) states(q string) map[*modelMessage]string {
	states := map[*modelMessage]string{}
	for _, x := range m.queues[q] {
		states[x] = x.state(time.Now())
		if mayRest, _ := m.groups[q].resting(x.group); mayRest && states[x] == "ready" {
			states[x] = "resting"
		}
	}
	return states
}

// serveWaiter checks the waiting get. The first of several changes at one time may have served it, before the others happened.
func (r *modelRun) serveWaiter() error {
	w := r.waiter
	if w == nil {
		return nil
	}
	synctest.Wait()
	q := w.op.Queue
	r.m.tick(time.Now())
	before, now := w.states, r.m.states(q)
	w.states = now
	t := r.turn(q, false)
	var d storage.Delivery
	if w.w.Done() {
		var err error
		if _, d, _, err = w.w.Take(); err != nil || d.ID == 0 {
			return fmt.Errorf("the wait has ended without a message: %v", err)
		}
		r.waiter = nil
		changed := maps.Clone(before)
		maps.Copy(changed, now)
		maps.DeleteFunc(changed, func(x *modelMessage, _ string) bool { return before[x] == now[x] })
		if len(changed) > 1 {
			t.unfair, t.allowed = true, slices.DeleteFunc(r.m.inState(q, storage.Ready, time.Now()), func(x *modelMessage) bool {
				return t.heads[x.group] == nil || slices.ContainsFunc(r.m.queues[q], func(y *modelMessage) bool {
					return y.group == x.group && y.compare(x) < 0 && now[y] == "ready" && before[y] == "ready"
				})
			})
		}
	}
	if err := r.deliver(w.op, storage.ReserveOptions{}, r.m.gate(q, t), d, d.ID != 0); err != nil {
		return fmt.Errorf("waiting get: %w", err)
	}
	return nil
}

func (r *modelRun) endWait() error {
	if w := r.waiter; w != nil {
		r.waiter = nil
		if _, d, ok, err := w.w.Take(); ok || err != nil {
			return fmt.Errorf("the waiting get got message %d late, %v", d.ID, err)
		}
	}
	return nil
}

// sleep checks the waiting get whenever something may have come due.
func (r *modelRun) sleep(d time.Duration) error {
	const tick = 100 * time.Millisecond
	for ; d > 0 && r.variant.grouped; d -= tick {
		time.Sleep(tick)
		if err := r.settle(); err != nil {
			return err
		}
	}
	time.Sleep(d)
	return nil
}

// The verbs of the runs with groups. The first set has every kind of step. The second keeps many messages waiting and retrying, and the
// third has crashes of workers with several messages.
var groupVerbs = [][]string{
	append(strings.Fields("put put put put get get get get+ack get+ack get+close wait wait wait wait grouplimit grouplimit backoff "+
		"pause pause maxreserved peek checkpoint"), modelVerbs...),
	append(strings.Fields("put put put put putpri get get get get get+ack get+ack get+ack get+ack get+ack get+close ack ack ack "+
		"wait wait wait grouplimit backoff checkpoint checkpoint checkpoint restart crash"), retryVerbs...),
	strings.Fields("put put put putpri ttl get get get get get get get get get lease ack ack close close close release wait " +
		"nap sleep checkpoint checkpoint kick limit backoff grouplimit handover"),
}

func genGroupOps(seed uint64) []modelOp {
	rng := rand.New(rand.NewPCG(seed, 0))
	limits := []settings.GroupLimit{0, 0, 1, 2, 3, settings.GroupUnlimited, settings.GroupOrdered, settings.GroupOrdered, settings.GroupOrdered}
	groups := []modelOp{{}}[:rng.IntN(2)]
	for range 1 + rng.IntN(6) {
		groups = append(groups, modelOp{Group: fmt.Sprint("g", rng.IntN(1000)), Limit: limits[rng.IntN(len(limits))]})
	}
	verbs, mixesOptions := groupVerbs[seed%3], rng.IntN(3) == 0
	ops := []modelOp{{Verb: "limit", Queue: "a", N: rng.IntN(6)}, {Verb: "grouplimit", Queue: "a", N: rng.IntN(6)}, {Verb: "backoff", Queue: "a", N: rng.IntN(4)}}
	for i, puts := 0, rng.IntN(30); i < puts+100; i++ {
		op := groups[rng.IntN(len(groups))]
		if mixesOptions && op.Group != "" && rng.IntN(3) == 0 {
			op.Limit = limits[rng.IntN(len(limits))]
		}
		op.Verb, op.Queue, op.Session, op.N = verbs[rng.IntN(len(verbs))], string("aaaaab"[rng.IntN(6)]), rng.IntN(modelSessions), rng.IntN(6)
		op.Replica, op.Records, op.Position = replicaVerbs[rng.IntN(len(replicaVerbs))], rng.IntN(6), settings.Position(rng.IntN(3))
		if seed%3 == 2 {
			op.Session = rng.IntN(5) / 4
		}
		if i < puts {
			op.Verb, op.Replica = "put", "all"
		}
		ops = append(ops, op)
	}
	return append(ops, modelOp{Verb: "pause", Queue: "a"}, modelOp{Verb: "pause", Queue: "b"})
}

// withGroupRates adds changes of group_rate to every other run, and naps in which rests end.
func withGroupRates(seed uint64, plain []modelOp) (ops []modelOp) {
	if seed%2 == 0 {
		return plain
	}

	ops = []modelOp{{Verb: "grouprate", Queue: "a", N: 1}} // activates format 5, which a former master would hold back
	rng := rand.New(rand.NewPCG(seed, 1))
	for i, op := range plain {
		if i%20 == 0 {
			ops = append(ops, modelOp{Verb: "grouprate", Queue: "a", N: rng.IntN(6)})
		}
		if rng.IntN(10) == 0 {
			ops = append(ops, modelOp{Verb: "nap", Queue: "a", N: rng.IntN(3)})
		}
		ops = append(ops, op)
	}
	return append(ops, modelOp{Verb: "grouprate", Queue: "a"})
}

func TestModelOfGroups(t *testing.T) {
	for name, setup := range map[string]modelRun{
		"remembered":     {variant: modelVariant{longSkips: true}},
		"window of 1":    {variant: modelVariant{longSkips: true, window: 1, groupBytes: -1}},
		"few remembered": {variant: modelVariant{longSkips: true, window: 2, groupBytes: 600}, sync: storage.SyncNever},
		"short skips":    {variant: modelVariant{window: 1, groupBytes: -1}},
		"in a cluster":   {variant: modelVariant{longSkips: true, window: 1, groupBytes: 600}, cluster: &fakeConsensus{}},
	} {
		t.Run(name, func(t *testing.T) {
			setup.variant.grouped = true
			first, own := testmode.Seed(t), 1000*uint64(len(name))
			for i := range cmp.Or(*modelRuns, testmode.Size[uint64](24, 1)) {
				seed := first + i + own
				if ops := withGroupRates(seed, genGroupOps(seed)); playModel(t, setup, ops) != nil {
					ops, err := shrinkModel(t, setup, ops)
					t.Fatalf("-model.seed %d: %v\nafter %v", first+i, err, ops)
				}
			}
		})
	}
}

// TestModelOfHolds ends the first delivery of an ordered group in every way, while another get waits for its successor.
func TestModelOfHolds(t *testing.T) {
	restarts := strings.Fields("checkpoint restart crash handover switchover failover")
	for i, ending := range strings.Fields("close sleep fail faillater releaselater requeue release giveback cas bury retry") {
		take := "get"
		if ending == "sleep" {
			take = "lease"
		}
		var ops []modelOp
		for _, verb := range []string{"backoff", "put", "put", take, "wait", ending, restarts[i%len(restarts)], "wait", "get", "sleep", "get+ack"} {
			ops = append(ops, modelOp{Verb: verb, Queue: "a", N: 2, Replica: "all", Position: settings.PositionBack, Group: "g", Limit: settings.GroupOrdered})
		}
		ops[3].N = 1 // the lease ends within the sleep, and its backoff does not
		if err := playModel(t, modelRun{variant: modelVariant{grouped: true, window: 1, groupBytes: -1}}, ops); err != nil {
			t.Errorf("%s: %v", ending, err)
		}
	}
}

// A concurrent worker that passes over suspects stops at an ordered one, also if that is not the first of its group.
func TestModelOfOrderedSuspect(t *testing.T) {
	ops := []modelOp{{Verb: "limit", N: 1}, {Verb: "put"}, {Verb: "put", Group: "g"}, {Verb: "put", Group: "g", Limit: settings.GroupOrdered},
		{Verb: "put", Group: "g", Limit: settings.GroupOrdered}, {Verb: "get"}, {Verb: "get"}, {Verb: "get"}, {Verb: "close"}, {Verb: "get"}, {Verb: "get"}}
	for i := range ops {
		ops[i].Queue = "a"
	}
	if err := playModel(t, modelRun{variant: modelVariant{grouped: true}}, ops); err != nil {
		t.Error(err)
	}
}

// After a crash, the purged rows are still in the tree. The message behind them has no group, and loses its turn to a group while
// the gets skip those rows.
func TestModelOfUngroupedMessageBehindPurgedRows(t *testing.T) {
	ops := slices.Concat(
		slices.Repeat([]modelOp{{Verb: "put"}}, 50),
		[]modelOp{{Verb: "checkpoint"}, {Verb: "purge"}, {Verb: "put"}},
		slices.Repeat([]modelOp{{Verb: "put", Group: "g"}}, 3),
		[]modelOp{{Verb: "crash"}},
		slices.Repeat([]modelOp{{Verb: "get"}}, 4),
	)
	for i := range ops {
		ops[i].Queue, ops[i].N, ops[i].Replica = "a", 1, "all"
	}
	if err := playModel(t, modelRun{variant: modelVariant{grouped: true, window: 1, groupBytes: -1}}, ops); err != nil {
		t.Error(err)
	}
}
