package storage_test

import (
	"errors"
	"slices"
	"testing/synctest"

	"qserver/storage"
)

// skippingSession is the only one that has a client, and so a guard for its plain acks.
const skippingSession = modelSessions + 1

// skip reconnects, reserves two messages one after the other, and acks once, which holds the second back. The session
// then acks again, which removes both, or the server closes it, which returns both.
func (r *modelRun) skip(op modelOp) error {
	m, q := r.m, op.Queue
	op.Session = skippingSession
	for _, op.Verb = range []string{"close", "get", "get"} {
		err := r.step(op)
		synctest.Wait() // the timekeeper commits what a close causes
		if err = errors.Join(err, r.serveWaiter()); err != nil {
			return err
		}
		r.sessions[op.Session].SetClient(storage.Client{Address: "192.0.2.1:1"})
	}
	list := m.lists[op.Session][q]
	if len(list) < 2 {
		return nil
	}

	skipped, last := m.byReceipt(q, list[0]), m.byReceipt(q, list[1])
	place := slices.Index(m.queues[q], last)
	if err := r.ackPlainly(op, last); err != nil {
		return err
	}
	if err := errors.Join(storage.CheckIndex(r.s), r.serveWaiter()); err != nil {
		return err
	}
	if op.N%2 == 0 {
		return errors.Join(r.ackPlainly(op, skipped), r.awaitAck(q, skipped), r.awaitAck(q, last))
	}

	m.queues[q] = slices.Insert(m.queues[q], place, last)
	m.stats(q).TotalAcked--
	last.acked = false
	m.leave(q, skipped.receipt)
	m.interrupt(q, skipped)
	m.interrupt(q, last)

	r.sessions[op.Session].Interrupt()
	op.Verb = "close"
	return r.step(op)
}

// ackPlainly sends a plain ack, which takes x from its session and slots.
func (r *modelRun) ackPlainly(op modelOp, x *modelMessage) error {
	r.hear(op.Session, op.Queue)
	r.m.leave(op.Queue, x.receipt)
	r.m.remove(op.Queue, x)
	r.m.stats(op.Queue).TotalAcked++
	x.acked = true
	return r.same(r.sessions[op.Session].Ack([]byte(op.Queue), storage.Pick{}), true)
}
