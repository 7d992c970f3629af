package storage_test

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
)

// modelOwner is a session in the model. It outlives the session as the owner of its leases.
type modelOwner struct {
	closed  bool
	replied uint64 // the highest receipt that has left its list

	shared     *modelOwner // stands for the process that it has joined; nil: none
	concurrent bool
	beside     uint64 // the receipt of its last suspect that could run beside other messages
	besideAt   time.Time
	heardAt    time.Time       // of its process's last get, reply or touch
	minLease   time.Duration   // the shortest since its process last held nothing
	repeaters  map[uint64]bool // the server's: by ID, the suspects that a concurrent session has crashed with
}

func (o *modelOwner) process() *modelOwner { return cmp.Or(o.shared, o) }

// heldBy returns what the process of o holds.
func (m *model) heldBy(o *modelOwner) (held []*modelMessage) {
	for _, all := range m.queues {
		for _, x := range all {
			if x.receipt != 0 && x.owner != nil && x.owner.process() == o.process() {
				held = append(held, x)
			}
		}
	}
	return held
}

// own gives x to session c, which thereby overtakes what it has skipped.
func (m *model) own(c int, q string, x *modelMessage) {
	x.owner, x.joint = m.owners[c], false
	if len(m.heldBy(x.owner)) == 1 {
		x.owner.process().minLease = 0
	}
	if x.suspect && m.limits[q] > 0 && !x.runsAlone(x.owner) {
		x.beside, x.owner.process().beside, x.owner.process().besideAt = x.receipt, x.receipt, time.Now()
	}
	for _, y := range m.heldBy(x.owner) {
		if y.owner == x.owner {
			y.overtaken = y.receipt < x.owner.replied
		}
	}
}

// lease gives x a lease.
func (x *modelMessage) lease(d time.Duration) {
	x.leaseEnd = time.Now().Add(d)
	p := x.owner.process()
	p.minLease = min(d, cmp.Or(p.minLease, d))
}

// hear notes that session c sends a command, which reaches the index only if q exists.
func (r *modelRun) hear(c int, q string) {
	if _, exists := r.s.Queue([]byte(q)); exists {
		r.m.owners[c].process().heardAt = time.Now()
	}
}

// survived reports whether the worker of x, whose lease has ended, is known not to have crashed.
func (m *model) survived(x *modelMessage) bool {
	o, p := x.owner, x.owner.process()
	if !o.concurrent {
		return x.overtaken && !o.closed
	}
	connected := slices.ContainsFunc(m.owners, func(open *modelOwner) bool { return open.process() == p })
	return connected && (!o.closed || x.suspect) && x.leaseEnd.Sub(p.heardAt) <= p.minLease/3
}

// abandon is giveBack for a delivery without a reported outcome.
func (m *model) abandon(q string, x *modelMessage, why string) {
	own := why == "lease ended" && m.survived(x)
	if own {
		delete(x.owner.repeaters, x.id)
	}
	if held := m.heldBy(x.owner); !own && len(held) > 1 {
		for _, y := range held {
			y.joint = true
		}
	}
	if m.removeCanceled(q, x) {
		return
	}
	ended := cmp.Or(x.leaseEnd, time.Now())
	backoff := m.groups[q].backoff
	if own || !x.joint || x.heldAlone() || m.limits[q] == 0 {
		if !m.giveBack(q, x, why) {
			return
		}
		backoff = m.backoff(q, x, ended)
		if !own && x.joint && !m.groups[q].hasBackoff { // jobs that are lost together return apart
			backoff -= backoff / 1000 * time.Duration(x.id*uint64(x.deliveries)*0x9e3779b97f4a7c15>>55)
		}
	} else {
		x.owner.repeaters[x.id] = x.suspect
		x.suspect = true
		m.interrupt(q, x)
	}
	if backoff > 0 {
		x.err = cmp.Or(x.err, why)
		m.retry(q, x, ended.Add(backoff))
	}
}

func (x *modelMessage) runsAlone(o *modelOwner) bool {
	return x.suspect && (o.repeaters[x.id] || !o.concurrent)
}

func (x *modelMessage) heldBeside() bool { return x.receipt == x.beside }
func (x *modelMessage) heldAlone() bool  { return x.suspect && !x.heldBeside() }

// skips reports whether session c passes over the suspects of q, because it has just started one beside other messages.
func (m *model) skips(c int, q string) bool {
	p := m.owners[c].process()
	return m.limits[q] > 0 && time.Since(p.besideAt) < time.Minute &&
		slices.ContainsFunc(m.heldBy(p), func(x *modelMessage) bool { return x.receipt == p.beside })
}

// mayWithhold reports whether a suspect can explain that session c gets nothing from q.
func (m *model) mayWithhold(c int, q string) bool {
	held := m.heldBy(m.owners[c])
	runsAlone := func(x *modelMessage) bool { return x.runsAlone(m.owners[c]) }
	for name := range m.queues {
		if slices.ContainsFunc(m.turn(name, false).allowed, runsAlone) && m.limits[name] > 0 && (name == q) == (len(held) > 0) {
			return true
		}
	}
	return slices.ContainsFunc(held, (*modelMessage).heldAlone)
}

// prepareOwner makes session 0 a concurrent one before it reserves. With oneProcess, all sessions join one process.
func (r *modelRun) prepareOwner(c int) {
	if r.repeaters == nil {
		r.repeaters = map[uint64]bool{}
	}
	o := r.m.owners[c]
	if o.repeaters, o.concurrent = r.repeaters, c == 0; o.concurrent {
		r.sessions[c].SetConcurrent()
	}
	if r.oneProcess {
		r.process = cmp.Or(r.process, new(modelOwner))
		o.shared, o.concurrent = r.process, true
		r.sessions[c].JoinProcess([]byte("p"))
		r.sessions[c].SetSlots(8)
	}
}

// TestModelOfSuspects has far more crashes with several messages than the other models.
func TestModelOfSuspects(t *testing.T) {
	verbs := strings.Fields("put put putpri ttl get get get get get get get get get lease ack ack close close close release touch " +
		"sleep checkpoint checkpoint kick")
	first := testmode.Seed(t)
	for i := range cmp.Or(*modelRuns, testmode.Size[uint64](20, 5)) {
		rng := rand.New(rand.NewPCG(first+i, 0))
		ops := []modelOp{{Verb: "limit", Queue: "a", N: 3, Replica: "all"}, {Verb: "limit", Queue: "b", N: 1, Replica: "all"}}
		for step := range 150 {
			op := modelOp{Verb: verbs[rng.IntN(len(verbs))], Queue: string("aaab"[rng.IntN(4)]), Session: rng.IntN(5) / 4, N: rng.IntN(6), Replica: "all"}
			if step < 10 {
				op.Verb = "put"
			} else if step == 100 {
				op.Verb = []string{"restart", "crash", "handover", "switchover"}[i%4]
			}
			ops = append(ops, op)
		}
		for _, run := range []modelRun{{}, {oneProcess: true}} {
			if playModel(t, run, ops) != nil {
				ops, err := shrinkModel(t, run, ops)
				t.Fatalf("-model.seed %d, one process %v: %v\nafter %v", first+i, run.oneProcess, err, ops)
			}
		}
	}
}
