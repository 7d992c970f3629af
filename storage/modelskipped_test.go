package storage_test

import (
	"errors"
	"slices"
	"strings"
	"testing/synctest"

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
	m.dead[q] = slices.DeleteFunc(m.dead[q], func(x *modelMessage) bool { return x.provisional == m.owners[skippingSession] })
	return r.step(modelOp{Verb: "ack", Queue: q, Session: skippingSession})
}
