package memcache

import (
	"context"
	"time"
)

// Call the functions in this file with no lock held: they take Server.mu and conn.handoffMu as needed, and the store
// does its own locking. Only servedAsLeader, which reads atomic fields, also runs under Server.mu. closeSession and
// followerGone run on the goroutine that owns the connection; the others may run on any goroutine.

// All reservations of a cluster live in sessions on the leader, so the leader drains for whichever node is shutting
// down.

const (
	drainPoll  = 10 * time.Millisecond
	replyGrace = time.Second     // how long a closing connection may take to send its last reply
	maxPause   = 5 * time.Second // how long a drain may keep messages from a worker that another node could serve
)

// pollUntil calls done until it returns true or ctx ends, and returns its last result.
func pollUntil(ctx context.Context, done func() bool) bool {
	for !done() {
		select {
		case <-ctx.Done():
			return false
		case <-time.After(drainPoll):
		}
	}
	return true
}

// connsWhere returns the connections that match. It takes s.mu, and calls match with it held.
func (s *Server) connsWhere(match func(*conn) bool) (list []*conn) {
	s.initOnce()

	s.mu.Lock()
	defer s.mu.Unlock()

	for c := range s.conns {
		if match(c) {
			list = append(list, c)
		}
	}
	return list
}

// servedAsLeader reports whether c has an open session that this server has served as the leader.
func (c *conn) servedAsLeader() bool { return c.ranAsLeader.Load() && !c.sessionClosed.Load() }

// noFollower makes servedVia select the clients that are connected directly.
const noFollower = ""

// servedVia returns the connections that the leader serves for one follower, or its direct ones if via is empty.
func (s *Server) servedVia(via string) []*conn {
	wantForwarded := via != noFollower
	return s.connsWhere(func(c *conn) bool {
		if c.sessionClosed.Load() {
			return false
		}
		return c.via == via && c.viaFollower == wantForwarded
	})
}

// dismiss makes the connection close after it has replied to its current command. Any goroutine may call it.
func (c *conn) dismiss() {
	alreadyDismissed := c.dismissed.Swap(true)
	if !alreadyDismissed {
		c.interruptRead()
	}
}

// stopDeliveries stops deliveries to conns and reports whether none holds an unleased message. Once maxPause has passed
// since began, it closes those that hold none, so that their clients move to another node.
func stopDeliveries(conns []*conn, began time.Time) (drained bool) {
	drained = true
	for _, c := range conns {
		c.session.EndWaits()
		if c.session.HoldsUnleased(time.Now()) {
			drained = false
		} else if time.Since(began) > maxPause {
			c.dismiss()
		}
	}
	return drained
}

// DrainLeader prepares a leader's shutdown. It stops accepting direct connections and delivering to them, and waits
// until no client of any node holds an unleased message, ctx ends, or another node leads. It returns false if ctx ended
// first, or if unleased messages are still held after the pause described below.
//
// The clients of followers are served throughout, except that unleased deliveries pause for at most the last five
// seconds: they would not survive the change of leader.
func (s *Server) DrainLeader(ctx context.Context) bool {
	s.StopAccepting()
	began := time.Now()
	deadline, hasDeadline := ctx.Deadline()

	// First wait for the unleased messages that were delivered before the drain began.
	pollUntil(ctx, func() bool {
		stopDeliveries(s.servedVia(noFollower), began)
		if hasDeadline && time.Until(deadline) <= maxPause {
			return true // leave the remaining time to the pause below
		}

		for _, c := range s.connsWhere((*conn).servedAsLeader) {
			if c.session.HoldsUnleased(began) {
				return false
			}
		}
		return true
	})

	// Then pause unleased deliveries to all clients, and wait for the remaining ones.
	s.Store.DeliverOnlyLeased()
	ctx, cancel := context.WithTimeout(ctx, maxPause)
	defer cancel()

	return pollUntil(ctx, func() bool {
		stopDeliveries(s.servedVia(noFollower), began)
		return s.Store.Held() == 0 || !s.Cluster.Leads()
	})
}

// DrainFollower runs on the leader for a follower that is shutting down, named as in Client.Via. It stops delivering to
// that follower's clients, waits until they hold no unleased message or ctx ends, and closes their connections. It
// returns false if ctx ended first.
func (s *Server) DrainFollower(ctx context.Context, via string) bool {
	began := time.Now()
	drained := pollUntil(ctx, func() bool {
		return stopDeliveries(s.servedVia(via), began)
	})

	closeGracefully(s.servedVia(via))
	return drained
}

// FollowerLost runs on the leader for a follower that no longer responds, named as in Client.Via. It closes the
// connections of that follower's clients at once. Their unleased messages are released, and count no attempt.
func (s *Server) FollowerLost(via string) {
	conns := s.servedVia(via)
	for _, c := range conns { // first, so that none receives what another releases
		c.session.EndWaits()
	}

	for _, c := range conns {
		c.dismiss()
		c.forceClose() // it may be writing a reply that nobody reads
	}
}

// FinishLeading closes the connections that this server has served as the leader, for a planned change of leader.
// Unlike LeadEnded, it waits briefly until their last replies are sent.
func (s *Server) FinishLeading() {
	conns := s.connsWhere((*conn).servedAsLeader)
	closeGracefully(conns)
}

// closeGracefully closes conns between two commands, and waits up to replyGrace for their sessions to end.
func closeGracefully(conns []*conn) {
	for _, c := range conns { // first, so that none receives what another releases
		c.session.EndWaits()
	}

	for _, c := range conns {
		c.dismiss()
	}

	deadline := time.Now().Add(replyGrace)
	for _, c := range conns {
		for !c.sessionClosed.Load() && time.Now().Before(deadline) {
			time.Sleep(time.Millisecond)
		}
	}
}

// Forwards reports whether any connection that has not been dismissed is being forwarded to a leader.
func (s *Server) Forwards() bool {
	forwarded := s.connsWhere(func(c *conn) bool { return c.isForwardedToLeader() && !c.dismissed.Load() })
	return len(forwarded) > 0
}

// closeSession ends the session. Its deliveries count as attempts only if the client ended the connection, and not
// because the server stalled. It may block.
func (c *conn) closeSession() {
	if c.missedDelivery || c.mustClose() || c.followerGone() {
		c.session.Interrupt()
	}

	c.session.Close()
	c.sessionClosed.Store(true)
}

// followerGone reports whether a forwarded connection that holds messages has ended because its follower did. The
// stream ends the same way when the worker dies, so the leader has to ask the follower.
func (c *conn) followerGone() bool {
	canAskFollower := c.via != noFollower && c.srv.FollowerAlive != nil
	if !canAskFollower || c.session.Held() == 0 {
		return false
	}

	c.session.EndWaits()
	c.prepareToBlock()
	return !c.srv.FollowerAlive(c.srv.ctx, c.via)
}
