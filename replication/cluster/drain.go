package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"qserver/internal/httpjson"
)

const (
	drainPath     = clusterPathPrefix + "drain"
	processIDPath = clusterPathPrefix + "via"
	viaHeader     = "Qserver-Via" // Client.Via for a forwarded HTTP request

	aliveTimeout = 5 * time.Second // a follower that takes longer to respond counts as gone
	maxProbes    = 16              // concurrent requests of FollowerAlive to one follower
	drainSlack   = 3 * time.Second // for the leader to close the connections after a drain
)

// processID returns the name of this process for Client.Via: its address and start time, so that it changes with each
// restart.
func (n *Node) processID() string { return fmt.Sprintf("%s/%d", n.Address, n.startedAt.UnixNano()) }

// serveProcessID responds with the name under which this node forwards clients, or "" while it is closing their
// connections. It also responds with "" just after a pause, during which clients may have given up on their gets. The
// leader then counts no attempt for their jobs, as if this node had died.
func (n *Node) serveProcessID(w http.ResponseWriter, _ *http.Request) {
	pausedRecently := n.pauses.check()

	via := ""
	if n.attachedStore() != nil && !pausedRecently {
		via = n.processID()
	}
	httpjson.Write(w, http.StatusOK, via)
}

// FollowerAlive reports whether a follower is reachable, and has not stopped, restarted or just been paused. via is its
// process ID from Client.Via, in the form "ADDRESS/START-TIME".
func (n *Node) FollowerAlive(ctx context.Context, via string) bool {
	ctx, cancel := context.WithTimeout(ctx, aliveTimeout)
	defer cancel()
	address, _, _ := strings.Cut(via, "/")

	// Limit the concurrent requests to this follower.
	semaphore := n.network.probeSemaphore(address)
	select {
	case semaphore <- struct{}{}:
		defer func() { <-semaphore }()
	case <-ctx.Done():
		return false
	}

	var currentProcessID string
	err := n.callPeer(ctx, http.MethodGet, address, processIDPath, nil, &currentProcessID)
	return err == nil && currentProcessID == via
}

// probeSemaphore returns the semaphore that limits concurrent probes of the follower at address. Each follower has its
// own, or a frozen one would make the others look gone.
func (w *network) probeSemaphore(address string) chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.probes[address] == nil {
		w.probes[address] = make(chan struct{}, maxProbes)
	}
	return w.probes[address]
}

// memberAlive reports whether via, the process ID from a viaHeader, belongs to a member that is still running.
// No other address is contacted.
func (n *Node) memberAlive(via string) bool {
	address, _, _ := strings.Cut(via, "/")
	isMember := slices.ContainsFunc(n.members(), func(member Member) bool { return member.Address == address })
	return isMember && n.FollowerAlive(n.ctx, via)
}

type drainRequest struct {
	Via   string        `json:"via"`
	Limit time.Duration `json:"limit_ns"`
}

// Drain has the leader drain and close the connections that this node forwards. drained is false if messages were still
// held after limit.
func (n *Node) Drain(ctx context.Context, limit time.Duration) (drained bool, err error) {
	leader := n.leaderAddress()
	if leader == "" {
		return false, ErrNoLeader
	}

	ctx, cancel := context.WithTimeout(ctx, limit+drainSlack)
	defer cancel()

	request := drainRequest{Via: n.processID(), Limit: limit}
	err = n.callPeer(ctx, http.MethodPost, leader, drainPath, request, &drained)
	return drained, err
}

// serveDrain handles a follower's Drain request on the leader. It drains the connections that the follower forwards,
// and responds with whether that finished in time.
func (n *Node) serveDrain(w http.ResponseWriter, r *http.Request) {
	var request drainRequest
	body := io.LimitReader(r.Body, maxClientBytes)
	err := json.NewDecoder(body).Decode(&request)
	if err != nil || request.Via == "" {
		httpjson.WriteError(w, http.StatusBadRequest, "the request names no follower")
		return
	}

	n.mu.Lock()
	drain := n.server.DrainFollower
	n.mu.Unlock()
	if drain == nil {
		respond(w, ErrNotLeader)
		return
	}

	ctx, cancel := context.WithTimeout(r.Context(), request.Limit)
	defer cancel()

	drained := drain(ctx, request.Via)
	httpjson.Write(w, http.StatusOK, drained)
}

// finishLeading stops taking commands and waits for the replies to those in flight. The caller holds n.roleMu, and
// clears n.finishing before it lets another node lead.
func (n *Node) finishLeading() {
	n.mu.Lock()
	finish := n.server.FinishLeading
	n.mu.Unlock()

	n.finishing.Store(true)
	n.setLeading(false)

	if finish != nil {
		finish()
	}
}

// mayReply reports whether this node may still complete commands as the leader.
func (n *Node) mayReply() bool { return n.servingAsLeader.Load() || n.finishing.Load() }
