package storage_test

import (
	"fmt"
	"strings"
	"time"

	"qserver/storage"
)

// retryInPlace retries the first message that a session holds, by its receipt. op.N chooses the delay and the TTL, and
// op.Records whether it has failed, is large, or gets another priority.
func (r *modelRun) retryInPlace(op modelOp) error {
	m, q, now := r.m, op.Queue, time.Now()
	list := m.lists[op.Session][q]
	if len(list) == 0 || m.byReceipt(q, list[0]) == nil {
		return nil
	}
	x := m.byReceipt(q, list[0])
	r.hear(op.Session, q)

	body, reason := fmt.Sprintf("retry-%d", op.N), []string{"", "handled"}[op.Records%2]
	if op.Records == 2 {
		body = strings.Repeat(body, 3000)
	}
	p := storage.PutRequest{Body: []byte(body), Flags: 8, Priority: x.pri}
	if op.Records > 3 && !x.joined { // a member's copy would need a model of its own
		p.Priority = 1023
	}
	if op.N%3 > 0 {
		p.Delay = modelDelay(op.N)
	}
	if op.N > 2 {
		p.Expire = now.Add(p.Delay + 2*time.Second)
	}
	err := r.sessions[op.Session].RetryInPlace([]byte(q), x.receipt, p, []byte(reason))

	if m.answer(q, x) == nil {
		return r.same(err, false)
	}
	m.leave(q, x.receipt)
	if m.removeSuperseded(q, x, reason != "") {
		return r.same(err, true)
	}

	m.interrupt(q, x)
	x.body, x.flags, x.expire = body, p.Flags, p.Expire
	x.deliveries, x.err, x.suspect = 0, "", false
	m.retry(q, x, now.Add(p.Delay))
	m.place(q, x, 0, true /* backByDefault */)
	if p.Priority != x.pri && !m.ordered(q, x) {
		m.lastID = storage.LatestID(r.s)
		x.id, x.pri, x.after, x.position, x.redriven = m.lastID, p.Priority, 0, 0, 0
		m.stats(q).TotalItems++
		m.stats(q).TotalAcked++
		m.stats(q).TotalHandled += int64(op.Records % 2)
	}
	return r.same(err, true)
}
