package qserver

import (
	"context"
	"slices"
	"sync"
	"time"
)

// lateAfter is how long a connection may be silent before the client asks whether the leader has changed. It is also
// the time between two such questions, and the limit of each.
const lateAfter = time.Second

// lateWatch makes a stalled transfer time out once the cluster has another leader. It uses a timer instead of short
// deadlines, because TLS cannot resume a write that has timed out.
type lateWatch struct {
	leaderChanged func() bool // may block
	abort         func()

	mu        sync.Mutex // guards the rest
	timer     *time.Timer
	transfers int // a read and a write can overlap
	lateAt    time.Time
}

// newWatch returns the watch for a connection whose server has just named this leader.
func (c *Client) newWatch(cn *conn, leader string) *lateWatch {
	toldAt := time.Now()
	ask := func(turn int) string { return c.askAnother(cn.endpoint, turn) }
	return &lateWatch{
		leaderChanged: func() bool {
			current := c.inquiry.leaderSince(toldAt, ask)
			return current != "" && current != leader
		},
		abort: func() { cn.socket.SetDeadline(time.Now()) },
	}
}

// add counts a transfer that starts (1) or ends (-1), and restarts the clock. A nil watch does nothing.
func (w *lateWatch) add(transfers int, wait time.Duration) {
	if w == nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()

	w.transfers += transfers
	w.lateAt = time.Now().Add(wait + lateAfter)
	if w.timer == nil {
		w.timer = time.AfterFunc(lateAfter, w.check)
	}
}

// check runs ten times a second while a transfer is late, because another connection's question may bring the answer.
func (w *lateWatch) check() {
	isLate := func() bool { return w.transfers > 0 && !time.Now().Before(w.lateAt) }
	w.mu.Lock()
	wasLate := isLate()
	w.mu.Unlock()

	changed := wasLate && w.leaderChanged()

	w.mu.Lock()
	defer w.mu.Unlock()
	if changed && isLate() {
		w.abort()
	}
	if w.transfers == 0 {
		w.timer = nil
	} else {
		w.timer.Reset(min(max(time.Until(w.lateAt), lateAfter/10), lateAfter))
	}
}

// inquiry shares one question per second among a client's late connections.
type inquiry struct {
	mu            sync.Mutex // guards the rest
	turn          int
	leader        string    // the last answer
	askedAt, asOf time.Time // when the last question began, and the last one that has ended
}

// leaderSince calls ask if a question is due. It returns the last answer, or "" if that may be older than since.
func (q *inquiry) leaderSince(since time.Time, ask func(turn int) string) string {
	q.mu.Lock()
	defer q.mu.Unlock()

	if now := time.Now(); now.Sub(q.askedAt) >= lateAfter {
		turn := q.turn
		q.turn, q.askedAt = turn+1, now

		q.mu.Unlock()
		leader := ask(turn)
		q.mu.Lock()
		q.leader, q.asOf = leader, now
	}

	if q.asOf.Before(since) {
		return ""
	}
	return q.leader
}

// askAnother returns the leader that an address other than late names, or "". Successive turns ask each address.
func (c *Client) askAnother(late endpoint, turn int) string {
	ctx, cancel := context.WithTimeout(context.Background(), lateAfter)
	defer cancel()

	var hosts []int
	for host := range c.config.hosts {
		if host != late.host || c.hasSiblings(late) {
			hosts = append(hosts, host)
		}
	}
	if len(hosts) == 0 {
		return ""
	}

	others := c.candidates(ctx, hosts[turn%len(hosts)], late)
	others = slices.DeleteFunc(others, func(server endpoint) bool { return server == late })
	if len(others) == 0 {
		return ""
	}

	cn, err := c.connect(ctx, others[turn/len(hosts)%len(others)], lateAfter, lateAfter, true)
	if err != nil {
		return ""
	}
	defer cn.socket.Close()
	return cn.leader
}
