package storage_test

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/internal/testsupport/testmode"
	"qserver/storage"
)

// skippingSession is the only one that numbers its requests. Any steps of the others can come between its skip and its proof.
const skippingSession = modelSessions + 1

func (m *model) provisional(q string) (n int64) {
	for _, x := range m.dead[q] {
		if x.provisional == m.owners[skippingSession] {
			n++
		}
	}
	return n
}

// skip reconnects, reserves two messages one after the other, and acks once.
func (r *modelRun) skip(op modelOp) error {
	m, q := r.m, op.Queue
	op.Session = skippingSession
	for _, op.Verb = range []string{"close", "get", "get"} {
		err := r.step(op)
		synctest.Wait() // the timekeeper commits what a close causes
		if err = errors.Join(err, r.serveWaiter()); err != nil {
			return err
		}
	}
	list := m.lists[op.Session][q]
	if len(list) < 2 {
		return nil
	}
	r.hear(op.Session, q)
	if err := r.same(r.sessions[op.Session].Ack([]byte(q), storage.Pick{}), true); err != nil {
		return err
	}
	x := m.byReceipt(q, list[0])
	m.leave(q, x.receipt)
	m.die(q, x, "")
	x.receipt, x.holder, x.provisional = 0, -1, m.owners[op.Session]
	x.err = strings.Join([]string{"skipped: the worker went on to another job without acking this one",
		"A later ack without a receipt would have deleted it. The job probably failed, unless the worker prefetches. Ack by receipt to avoid this."}, "\n")
	return nil
}

// prove sends the second ack, if the session still has its message.
func (r *modelRun) prove(op modelOp) error {
	m, q := r.m, op.Queue
	if list := m.lists[skippingSession][q]; len(list) == 0 || m.byReceipt(q, list[0]) == nil {
		return nil
	}
	m.stats(q).TotalAcked += m.provisional(q)
	for _, x := range m.dead[q] {
		x.acked = x.provisional == m.owners[skippingSession]
	}
	m.dead[q] = slices.DeleteFunc(m.dead[q], func(x *modelMessage) bool { return x.acked })
	return r.step(modelOp{Verb: "ack", Queue: q, Session: skippingSession})
}

// ackLate sends a plain ack that lands on a placeholder. With the verb "park", it must park the session's newest message.
func (r *modelRun) ackLate(op modelOp) error {
	m, q := r.m, op.Queue
	list, owner := m.lists[skippingSession][q], m.owners[skippingSession]
	r.hear(skippingSession, q)
	if err := r.same(r.sessions[skippingSession].Ack([]byte(q), storage.Pick{}), op.Verb == "park"); err != nil {
		return err
	}
	m.leave(q, list[0])
	if i := slices.IndexFunc(m.dead[q], func(x *modelMessage) bool { return x.provisional == owner && x.parkedAs == list[0] }); i >= 0 {
		m.dead[q] = slices.Delete(m.dead[q], i, i+1)
		m.stats(q).TotalAcked++
	}
	if op.Verb == "park" {
		x := m.byReceipt(q, list[len(list)-1])
		m.die(q, x, "")
		x.parkedAs, x.receipt, x.leaseEnd, x.holder, x.provisional = x.receipt, 0, time.Time{}, -1, owner
		x.err = "skipped: the worker sent a late ack that may have meant this job\n" +
			"The job probably finished, unless the worker prefetches. Ack by receipt to avoid this."
	}
	return nil
}

// Random steps never make a client lag, so a script parks three messages and acks the first. Random steps follow each ending.
func TestModelOfParkedMessages(t *testing.T) {
	const start = "put put lease lease lease sleep drain put lease acklate lease sleep drain put lease park put lease park put lease park "
	rng := testmode.Rand(t)
	for _, ending := range []string{"", "close", "crash", "failover", "handover", "kick drain put lease park", "discard put lease park"} {
		var ops []modelOp
		for verb := range strings.FieldsSeq(start + ending) {
			op := modelOp{Verb: verb, Queue: "a", N: 2, Replica: replicaVerbs[rng.IntN(len(replicaVerbs))], Records: rng.IntN(6)}
			if verb == "lease" || verb == "close" {
				op.Session, op.N = skippingSession, 0
			}
			ops = append(ops, op)
		}
		ops = append(ops, genModelOps(rng.Uint64())[:10]...)
		cluster := []*fakeConsensus{nil, {}}[rng.IntN(2)]
		if err := playModel(t, modelRun{cluster: cluster}, ops); err != nil {
			t.Errorf("%s, in a cluster %v: %v", ending, cluster != nil, err)
		}
	}
}
