package cluster

import (
	"errors"
	"hash/maphash"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// Before a candidate begins a term, it asks the others for a pre-vote: whether they would vote for it. All followers
// give up on a leader at about the same time, and Raft grants a pre-vote to each. Since a candidate needs up to four
// fsyncs before it asks for votes, several can then begin the same term and split the vote.
//
// So each node backs one candidate at a time. That only refuses or delays pre-votes, and cannot affect Raft's safety.

// backing is a node's choice of a candidate, which may be the node itself.
type backing struct {
	mu        sync.Mutex
	candidate string
	since     time.Time
}

// back reports whether this node's pre-vote may go to candidate. If outranksSelf is set, the candidate takes the place
// of this node's own candidacy.
//
// A choice holds for half of the silence limit, and is followed by as long a time without one. A candidate that cannot
// win, as in a partial partition, therefore delays the others but cannot stop them.
func (n *Node) back(candidate string, outranksSelf bool) bool {
	b := &n.backing
	b.mu.Lock()
	defer b.mu.Unlock()

	age := time.Since(b.since)
	if age >= n.silenceLimit || outranksSelf && b.candidate == n.self.ID {
		b.candidate, b.since = candidate, time.Now()
	}
	return b.candidate == candidate || age >= n.silenceLimit/2
}

// allowsPreVote reports whether Raft may decide on another node's request for a pre-vote.
func (n *Node) allowsPreVote(request *raft.RequestPreVoteRequest) bool {
	candidate := string(request.ID)
	logOrder := Position{Term: request.LastLogTerm, Index: request.LastLogIndex}.compare(*n.lastEntry())
	isVoter := slices.ContainsFunc(n.voters(), func(voter raft.Server) bool { return string(voter.ID) == candidate })
	if n.leaderAddress() != "" || request.Term < n.raft.Load().CurrentTerm() || logOrder < 0 || !isVoter {
		return true // Raft will refuse, so the choice stays free
	}

	// If two candidates ask each other, exactly one gives way.
	return n.back(candidate, logOrder > 0 || candidate < n.self.ID)
}

// RequestPreVote asks another node whether it would vote for this one, after a random delay.
//
// It asks again until that node agrees, or Raft no longer needs the response. A node that has a leader refuses, but may
// give up on it a moment later, whereas Raft would ask again only after a whole silence limit or two.
func (t *transport) RequestPreVote(
	id raft.ServerID, target raft.ServerAddress, args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse,
) error {
	n := t.node
	n.preVoteRequest.Store(args) // Raft passes the same one for all nodes, and a new one when it starts over

	for pause := n.preVoteDelay(args.Term); n.sleep(pause) && n.awaitsPreVotes(args); pause = n.Timeout / 4 {
		if !n.mayStand(args) {
			continue
		}

		err := t.retryOnDeadConns(func() error { return t.NetworkTransport.RequestPreVote(id, target, args, resp) })
		if err != nil {
			n.sleep(n.Timeout) // that node is probably down
		} else if resp.Term > args.Term || resp.Granted && n.mayStand(args) {
			return nil
		}
	}
	return errNoPreVote
}

var errNoPreVote = errors.New("the node did not support this one while it was a candidate")

// awaitsPreVotes reports whether Raft is still counting the responses to request.
func (n *Node) awaitsPreVotes(request *raft.RequestPreVoteRequest) bool {
	r := n.raft.Load()
	return r != nil && r.State() == raft.Candidate && r.CurrentTerm() < request.Term && n.preVoteRequest.Load() == request
}

// mayStand reports whether this node may be a candidate now. If so, it backs itself.
func (n *Node) mayStand(request *raft.RequestPreVoteRequest) bool {
	steppedAside := int64(time.Since(n.startedAt)) < n.noCandidateUntil.Load()
	return !steppedAside && n.mayVoteFor(request.LastLogTerm, request.LastLogIndex) && n.back(n.self.ID, false)
}

// preVoteDelay returns how long this node waits before it asks for pre-votes in term, so that one candidate is usually
// first. The delay is random for each node and term, but the same for all peers. With a delay per peer, each candidate
// among five nodes would proceed at about the same median.
func (n *Node) preVoteDelay(term uint64) time.Duration {
	type candidacy struct {
		node string
		term uint64
	}
	random := maphash.Comparable(preVoteSeed, candidacy{node: n.self.ID, term: term})

	maxDelay := n.Timeout / 5
	return time.Duration(random % uint64(maxDelay+1))
}

var preVoteSeed = maphash.MakeSeed()
