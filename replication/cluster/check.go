package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

// A node can stop safely only if the others can commit without it at once. A number of records does not tell that:
// under load a healthy follower is always behind, and ten large messages can take a minute. So a follower must prove
// it, by applying within applyTimeout what the leader had when it was asked.

// applyTimeout returns how long a healthy follower may take to apply a committed record. Unless another record follows,
// Raft tells it of the commit after up to two election timeouts.
func applyTimeout(electionTimeout time.Duration) time.Duration {
	const margin = 500 * time.Millisecond
	return 2*electionTimeout + margin
}

// catchUpAttempts is how many such periods in a row a follower must miss before it counts as behind. A checkpoint or a
// slow fsync can cost it one.
const catchUpAttempts = 3

// Check watches whether the followers keep up with the leader, and returns the cluster's last status. ask returns the
// current status of one node.
//
// An error means that the check could not run. The verdict is in Status.Err: if that is nil, a cluster of three or more
// can lose any one node.
func Check(ctx context.Context, ask func() (Status, error)) (Status, error) {
	status, err := ask()
	if err != nil {
		return status, err
	}
	if status.Err() != nil {
		return status, nil // status says why the cluster is unhealthy
	}

	// Under load, even a healthy follower is always behind. It keeps up if it soon reaches the LSN that the leader has
	// now. A slow fsync can cost it one attempt, so it gets several.
	var targetLSN uint64
	for range catchUpAttempts {
		targetLSN = status.member(status.Leader).LSN

		var outcome pollOutcome
		status, outcome, err = pollMembers(ctx, status, targetLSN, ask)
		if err != nil {
			return status, err
		}
		if outcome == pollCaughtUp || outcome == pollUnhealthy {
			return status, nil
		}
	}

	// Report the members that are still behind, or still in an election.
	status.markLaggingMembers(targetLSN)
	return status, nil
}

// pollOutcome is the result of one attempt to see the members catch up.
type pollOutcome int

const (
	pollUndecided pollOutcome = iota // try again with a new target, as after a timeout
	pollCaughtUp                     // every member has reached the target
	pollUnhealthy                    // the status shows a problem
)

// pollMembers refreshes status, which must have a leader, until every member has reached targetLSN, a problem appears,
// or time runs out. It returns the last status.
func pollMembers(ctx context.Context, status Status, targetLSN uint64,
	fetchStatus func() (Status, error)) (Status, pollOutcome, error) {
	goal := func(status *Status) bool { return status.allReached(targetLSN) }

	// targetLSN is the leader's LSN, which proves nothing if that node was elected but not leading yet. In that case,
	// only wait for it to start leading, so that the caller can choose a new target.
	targetIsValid := status.leaderHasStarted()
	if !targetIsValid {
		goal = (*Status).leaderHasStarted
	}

	last, inTime, err := pollStatusUntil(ctx, status, fetchStatus, goal)
	switch {
	case err != nil:
		return last, pollUndecided, err
	case last.Err() != nil:
		return last, pollUnhealthy, nil
	case inTime && targetIsValid:
		return last, pollCaughtUp, nil
	}
	return last, pollUndecided, nil
}

// leaderHasStarted reports whether the elected leader has started leading. s must have a leader.
func (s *Status) leaderHasStarted() bool { return s.member(s.Leader).State != StateElecting }

// allReached reports whether every member has the records up to lsn, and none is in an election.
func (s *Status) allReached(lsn uint64) bool {
	for _, member := range s.Members {
		if member.LSN < lsn || member.State == StateElecting {
			return false
		}
	}
	return true
}

// pollStatusUntil refreshes status until it shows a problem or satisfies done. inTime reports whether either has
// happened within applyTimeout.
func pollStatusUntil(
	ctx context.Context, status Status, fetchStatus func() (Status, error), done func(*Status) bool,
) (last Status, inTime bool, err error) {
	const (
		firstPause = 5 * time.Millisecond
		maxPause   = 100 * time.Millisecond
	)

	nodeTimeout := time.Duration(status.TimeoutMS) * time.Millisecond

	begin := time.Now()
	pause := firstPause
	for status.Err() == nil && !done(&status) {
		if time.Since(begin) > applyTimeout(nodeTimeout) {
			return status, false, nil
		}

		select {
		case <-ctx.Done():
			return status, false, ctx.Err()
		case <-time.After(pause):
		}
		pause = min(2*pause, maxPause)

		status, err = fetchStatus()
		if err != nil {
			return status, false, err
		}
	}
	return status, true, nil
}

// markLaggingMembers gives an error to the members that are still in an election, or have not reached targetLSN.
func (s *Status) markLaggingMembers(targetLSN uint64) {
	for i := range s.Members {
		member := &s.Members[i]
		switch {
		case member.State == StateElecting && member.Address == s.Leader:
			member.State = StateFaulty
			member.Error = "it was elected, but has not started leading yet"
		case member.State == StateElecting:
			member.State = StateFaulty
			member.Error = "it gets no heartbeats from the leader"
			member.Advice = "check the network between it and " + s.Leader
		case member.LSN < targetLSN:
			member.markCatchingUp()
		}
	}
}

// member returns the member at an address, or nil.
func (s *Status) member(address string) *MemberStatus {
	for i := range s.Members {
		if s.Members[i].Address == address {
			return &s.Members[i]
		}
	}
	return nil
}

// Err returns why no node should be stopped now, or nil. A single status cannot show that the followers keep up, so nil
// proves that stopping is safe only if s comes from Check, which watches their progress.
func (s *Status) Err() error {
	var faulty, behind int
	for _, member := range s.Members {
		switch {
		case member.State == StateCatchingUp:
			behind++
		case member.Error != "":
			faulty++
		case !member.Voter: // a new member gets its vote once it has caught up
			behind++
		}
	}

	switch {
	case s.Role == "alone":
		return errAlone
	case s.Role == "joining":
		return fmt.Errorf("%s is not in a cluster yet: %s", s.Address, s.Reason)
	case s.Advice != "": // the cluster as a whole gets advice only if this node knows no leader
		return fmt.Errorf("no leader: %s", s.Advice)
	case s.member(s.Leader) == nil:
		return errors.New("no leader at the moment: an election is in progress")
	case faulty > 0:
		return fmt.Errorf("problems found on %d of %d servers", faulty, len(s.Members))
	case behind > 0:
		return fmt.Errorf("not caught up yet: %d of %d servers; do not stop another one", behind, len(s.Members))
	}
	return nil
}

var errAlone = errors.New("this server is not in a cluster")

// CaughtUp returns nil if this node leads, or can stand in for another node. It takes up to a few election timeouts.
//
// A leader passes even with a full disk: it keeps leading only if no majority has space, and workers need one node
// through which to drain the queues.
func (n *Node) CaughtUp(ctx context.Context) error {
	if n.servingAsLeader.Load() {
		return nil
	}

	address := n.leaderAddress()
	if address == "" {
		return ErrNoLeader
	}

	leader := n.queryOne(ctx, address)
	isSelfAsVoter := func(member Member) bool { return member.ID == n.self.ID && member.Voter }
	switch {
	case leader.Err != nil:
		return fmt.Errorf("the leader does not respond: %w", leader.Err)
	case !leader.Info.Leader:
		return ErrNoLeader
	case !slices.ContainsFunc(leader.Info.Members, isSelfAsVoter):
		return errors.New("catching up: not a voter yet")
	}

	// Under load a follower is always a little behind, so it passes if it soon reaches the LSN that the leader has just
	// reported.
	return n.awaitLeaderLSN(ctx, leader.Info.LSN)
}

// awaitLeaderLSN waits for at most applyTimeout until the store has applied the records up to leaderLSN.
func (n *Node) awaitLeaderLSN(ctx context.Context, leaderLSN uint64) error {
	const pollInterval = 10 * time.Millisecond

	begin := time.Now()
	for {
		store := n.attachedStore()
		if err := storeProblem(store); err != nil {
			return err
		}

		lsn := store.AppliedLSN()
		if lsn >= leaderLSN {
			return nil
		}

		outOfTime := time.Since(begin) > applyTimeout(n.Timeout) || ctx.Err() != nil
		if outOfTime || !n.sleep(pollInterval) {
			return fmt.Errorf("catching up: %d records behind", leaderLSN-lsn)
		}
	}
}

// AnnounceStop tells the other nodes that this one is shutting down. It responds normally while it drains, but they
// must not count on it.
func (n *Node) AnnounceStop() { n.stopping.Store(true) }

var errShuttingDown = errors.New("it is shutting down")
