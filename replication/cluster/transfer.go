package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/raft"
)

// The target of a transfer is elected without waiting for the leader's lease to expire (see Confirmed), and the request
// that tells it to campaign can arrive at any later time. That request is therefore valid only in its term, and the
// leader gives up the term even if the transfer fails.
//
// Raft also rejects all entries until the goroutine of a transfer returns, and that of a second transfer in one term
// can block forever (hashicorp/raft issue 696).

// transferTimeout returns the time limit for each step of a leadership transfer. It is at most Raft's own
// limit, the leader's election timeout.
func (n *Node) transferTimeout() time.Duration { return 2 * n.Timeout }

// otherVotersByProgress returns the voters other than this server, the most advanced first, and among equals the
// fastest.
func (n *Node) otherVotersByProgress() []raft.Server {
	voters := slices.DeleteFunc(n.voters(), func(voter raft.Server) bool { return string(voter.ID) == n.self.ID })

	contacts := make(map[raft.ServerID]contact)
	for _, voter := range voters {
		contacts[voter.ID] = n.contactWith(voter.ID)
	}

	slices.SortStableFunc(voters, func(a, b raft.Server) int {
		return cmp.Or(
			cmp.Compare(contacts[b.ID].matchIndex, contacts[a.ID].matchIndex),
			cmp.Compare(contacts[a.ID].appendTime, contacts[b.ID].appendTime),
		)
	})
	return voters
}

const (
	catchUpTimeout       = 20 * time.Second // how long a request for a transfer waits for its target; below the timeouts of HTTP requests
	firstProgressTimeout = time.Second      // how long it waits for a target that has not advanced lately, for example in a cluster that was idle
)

// awaitCatchUp lets the intended next leader, at address, receive the entries that are committed now. That keeps the
// leadership transfer short: this node serves clients during this wait, but not during the transfer.
//
// It fails after catchUpTimeout, or when the node closes. It returns nil without further waiting if address is not a
// voter, does not respond or makes no progress. The caller must therefore still check the target.
func (n *Node) awaitCatchUp(address string) error {
	voters := n.otherVotersByProgress()
	i := slices.IndexFunc(voters, func(voter raft.Server) bool { return hostPort(voter.Address) == address })
	goal := n.raft.Load().CommitIndex()
	if i < 0 {
		return nil
	}

	const maxSilence = mustLeadWithin
	begin := time.Now()
	for n.servingAsLeader.Load() {
		follower := n.contactWith(voters[i].ID)
		uptime := time.Since(n.startedAt) // the times in follower count from the node's start too
		caughtUp := follower.matchIndex >= goal
		silent := uptime-follower.lastAckedSend > maxSilence

		// In an idle cluster no voter has advanced lately, so give it a moment to begin.
		stalled := uptime-follower.advancedAt > stallTimeout && time.Since(begin) > firstProgressTimeout
		if caughtUp || silent || stalled {
			break
		}

		timedOut := time.Since(begin) > catchUpTimeout
		if timedOut || !n.sleep(5*time.Millisecond) {
			return fmt.Errorf("%s is still catching up; try again when qserver cluster shows that it follows", address)
		}
	}

	return nil
}

// transferTo transfers leadership once the target has the whole log. Raft would wait for that too, but a failure would
// then cost an election. If Raft's transfer fails, this node steps down anyway.
func (n *Node) transferTo(target raft.Server) error {
	r := n.raft.Load()
	begin := time.Now()
	for r.State() == raft.Leader && n.contactWith(target.ID).matchIndex < r.LastIndex() {
		timedOut := time.Since(begin) > n.transferTimeout()
		if timedOut || !n.sleep(time.Millisecond) {
			return fmt.Errorf("%s did not catch up in time", hostPort(target.Address))
		}
	}

	// The role and the term cannot be read atomically. Reading the term twice proves that this node led in that term.
	term := r.CurrentTerm()
	if r.State() != raft.Leader || r.CurrentTerm() != term {
		return raft.ErrNotLeader
	}

	n.lastTransferTerm.Store(term)
	transfer := r.LeadershipTransferToServer(target.ID, target.Address)
	if err := awaitFuture(n.ctx, transfer); err != nil {
		// Step down, because the target may still get the request and be elected during this leader's lease.
		n.network.transport.inbox.resign(n.ctx, term)

		// Raft also times out while this node's slow disk stores its vote. A later term shows that an election has
		// begun, which is all that Raft's success would mean.
		if r.CurrentTerm() == term {
			return err
		}
	}

	return nil
}

// termSuffix adds the term to the sender's ID in a TimeoutNowRequest, which has no field for it. Raft ignores that ID.
const termSuffix = " in term "

// transferTerm returns the term in which a request was sent.
func transferTerm(request *raft.TimeoutNowRequest) uint64 {
	// The sender has appended the term to its ID: "ID in term 7".
	_, text, _ := strings.Cut(string(request.ID), termSuffix)
	term, _ := strconv.ParseUint(text, 10, 64) // 0 matches no term
	return term
}

// TimeoutNow tells the target of a transfer to start an election. It gives up sooner than other requests. Raft ignores
// the response.
func (t *transport) TimeoutNow(
	id raft.ServerID, target raft.ServerAddress, args *raft.TimeoutNowRequest, _ *raft.TimeoutNowResponse,
) error {
	// The target needs the term in order to reject a delayed request. There is no field for it, so append it to the
	// sender's ID, which Raft ignores: "ID in term 7".
	args.ID = fmt.Append(nil, t.node.self.ID, termSuffix, t.node.lastTransferTerm.Load())

	// The goroutine ends when the network closes, at the latest.
	done := make(chan error, 1)
	go func() { done <- t.NetworkTransport.TimeoutNow(id, target, args, new(raft.TimeoutNowResponse)) }()

	select {
	case err := <-done:
		return err
	case <-time.After(t.node.transferTimeout()):
		return fmt.Errorf("%s did not respond in time", hostPort(target))
	}
}
