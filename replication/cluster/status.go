package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"qserver/internal/apitypes"
	"qserver/internal/httpjson"
	"qserver/internal/shell"
	"qserver/replication/release"
	"qserver/replication/secretkey"
)

// A change takes n.roleMu, n.formatMu or n.membershipMu, so its caller must hold none of them. TransferLeadership calls
// awaitLeader under n.roleMu.

// Status is the JSON of /api/v1/cluster. Fields are added, never renamed.
type Status struct {
	Role    string         `json:"role"`              // "leader", "follower", "joining" or "alone": it runs without a cluster
	Address string         `json:"address,omitempty"` // this node's cluster address
	Leader  string         `json:"leader,omitempty"`  // address of the leader; absent: there is none
	Reason  string         `json:"reason,omitempty"`  // why it has not joined yet
	Advice  string         `json:"advice,omitempty"`  // what to do if there is no leader
	Members []MemberStatus `json:"members,omitempty"`

	Format       int    `json:"format,omitempty"`         // the active data format
	FormatHeldBy string `json:"format_held_by,omitempty"` // the members that hold back a newer one, and why

	TimeoutMS int64 `json:"timeout_ms,omitempty"` // this node's Options.Timeout

	Differences []Difference `json:"differences,omitempty"` // they do not count against the cluster's health

	PendingRestarts []PendingRestart `json:"pending_restarts,omitempty"` // nor do these

	FrequentLeaderChanges int `json:"frequent_leader_changes,omitempty"` // nor these; see LeaderChanges.Frequent
}

// MemberStatus is the current state of one member.
type MemberStatus struct {
	Member
	Reachable bool   `json:"reachable"` // it responds, with the expected ID
	Version   string `json:"version,omitempty"`
	LSN       uint64 `json:"lsn"`              // of the last record that it has applied
	Lag       uint64 `json:"lag_records"`      // number of the leader's records that it lacks
	Error     string `json:"error,omitempty"`  // what is wrong with it
	Advice    string `json:"advice,omitempty"` // what the operator should do

	State string `json:"state,omitempty"`  // one of the constants below
	LagMS int64  `json:"lag_ms,omitempty"` // how long it has not kept up; only after some seconds

	ReloadError string `json:"reload_error,omitempty"` // why its last reload of users and certificates failed

	// ForwardedClients is the number of memcached connections that it forwards to the leader. It is nil if the member
	// is unreachable.
	ForwardedClients *int `json:"forwarded_clients,omitempty"`

	LostJobs LostJobs `json:"-"` // the API reports them as a problem

	SnapshotFailed bool `json:"-"` // it is stalled because the leader cannot create a snapshot for it

	// SlowSyncMS is about how long its fsyncs take if its disk is slow. That does not count against the cluster's health.
	SlowSyncMS int64 `json:"slow_sync_ms,omitempty"`
}

// The states of a member. All but the first two come with an Error.
const (
	StateOK          = "ok"
	StateElecting    = "electing"    // it knows of no leader, or is elected and not yet confirmed
	StateCatchingUp  = "catching_up" // it advances, but cannot stand in for another node yet
	StateStalled     = "stalled"     // it is behind and does not advance
	StateFaulty      = "faulty"      // it responds, but has another problem
	StateUnreachable = "unreachable"
)

// Paths of the HTTP port.
const (
	StatusPath  = "/api/v1/cluster"
	MembersPath = "/api/v1/cluster/members" // POST adds a member, DELETE removes one: ?address=
	LeaderPath  = "/api/v1/cluster/leader"  // POST transfers leadership: ?address=
)

// Status queries all members and returns the cluster's state, with advice for each problem. Use Check to decide whether
// a node can be stopped.
func (n *Node) Status(ctx context.Context) Status {
	status := Status{Role: "joining", Address: n.Address, Leader: n.leaderAddress(), TimeoutMS: n.Timeout.Milliseconds()}
	if n.raft.Load() == nil {
		status.Reason = n.info().Reason
		return status
	}

	status.Role = "follower"
	if n.servingAsLeader.Load() {
		status.Role = "leader"
	}

	members, peers := n.queryMembers(ctx)
	status.Format = n.format()

	status.Members = n.memberStatuses(ctx, members, peers, status.Leader)
	leader := infoAtAddress(peers, status.Leader)

	n.adviseOnLostMajority(ctx, &status)
	status.adviseOnUnheardLeader(peers)
	status.adviseOnOldRelease(peers)
	status.addLags(&leader, peers)
	status.addDifferences(&leader, peers)
	status.addPendingRestarts(peers)
	status.FrequentLeaderChanges = n.LeaderChanges().Frequent
	n.adviseOnForeign(&status, peers) // on members that now belong to another cluster

	// A wrong clock, or an attempt to start a copy of a member's data directory, yields advice but no Error: the member
	// works, and a rolling restart is safe.
	status.addAdvice(n.RefusedCopies())
	status.addAdvice(n.WrongClocks())

	slices.SortFunc(status.Members, func(a, b MemberStatus) int { return strings.Compare(a.Address, b.Address) })
	return status
}

// memberStatuses returns the status of each member, given their responses in the same order and the leader's address.
func (n *Node) memberStatuses(
	ctx context.Context, members []Member, peers []Peer, leader string,
) (statuses []MemberStatus) {
	for i, peer := range peers {
		status := n.memberStatus(members[i], &peer, leader)
		if status.Reachable && status.Address != n.Address {
			n.markIfForked(ctx, &status) // its committed records may conflict with this node's
		}
		statuses = append(statuses, status)
	}

	return statuses
}

// infoAtAddress returns the last response from address, or the zero Info.
func infoAtAddress(peers []Peer, address string) Info {
	for _, peer := range slices.Backward(peers) {
		if peer.Address == address {
			return peer.Info
		}
	}
	return Info{}
}

// markIfForked marks a member as faulty if its records have diverged from this node's.
func (n *Node) markIfForked(ctx context.Context, member *MemberStatus) {
	theirs, err := n.lineageOf(ctx, member.Address)
	if err != nil {
		return // there is nothing to compare
	}
	if !theirs.forked(n.lineage()) {
		return
	}

	member.State = StateFaulty
	member.Error = "its records have diverged from those of " + n.Address
	member.Advice = "start all servers and delete nothing: " +
		"those that differ from the majority keep their records and rejoin. " + seeDiverged
}

// adviseOnLostMajority sets status.Advice if there is no leader, and too few voters are reachable to elect one.
func (n *Node) adviseOnLostMajority(ctx context.Context, status *Status) {
	var voters, reachable int
	for _, member := range status.Members {
		if member.Voter {
			voters++
			if member.Reachable {
				reachable++
			}
		}
	}

	majority := voters/2 + 1
	if status.Leader != "" || reachable >= majority {
		return
	}

	status.Advice = fmt.Sprintf("%d of %d servers are reachable, and %d are needed. "+
		"Nothing is stored or delivered until more of them are back with their data. "+
		"If their addresses have changed, or their disks are lost for good: qserver cluster recover -help",
		reachable, voters, majority)
	n.adviseOnMoved(ctx, status)
}

// adviseOnUnheardLeader sets s.Advice if this node knows no leader, although a member reports that it leads. peers has
// the members' responses, in the same order.
func (s *Status) adviseOnUnheardLeader(peers []Peer) {
	for i, peer := range peers {
		if s.Leader == "" && s.Members[i].Reachable && peer.Info.Leader && peer.Address != s.Address {
			s.Advice = fmt.Sprintf("%s leads, but %s has not heard from it. If this lasts, check the network and MTU of %[2]s",
				peer.Address, s.Address)
		}
	}
}

// addLags records how far each member is behind the leader, both in records and in time. peers has the members'
// responses, in the same order.
func (s *Status) addLags(leader *Info, peers []Peer) {
	for i := range s.Members {
		member := &s.Members[i]
		if member.LSN >= leader.LSN {
			continue
		}

		info := &peers[i].Info
		lacksStore := member.LSN == 0 && (info.ProblemCode == problemOpening || info.ProblemCode == problemStopping)
		if member.Reachable && !lacksStore {
			member.Lag = leader.LSN - member.LSN // in records
		}

		if report, ok := leader.Lags[member.ID]; ok {
			member.addLag(report, s.Leader) // sets the time and the state
		}
	}
}

// addAdvice gives each member that has no advice yet the text for its address.
func (s *Status) addAdvice(byAddress map[string]string) {
	for address, advice := range byAddress {
		if member := s.member(address); member != nil && member.Advice == "" {
			member.Advice = advice
		}
	}
}

// memberStatus derives a member's state, error and advice from peer, the response from its address. leader is the
// leader's address, or "" if there is none.
func (n *Node) memberStatus(member Member, peer *Peer, leader string) MemberStatus {
	hasLeader := leader != ""
	status := MemberStatus{
		Member:    member,
		Reachable: peer.Err == nil && peer.Info.ID == member.ID,
		Version:   peer.Info.Version,
		LSN:       peer.Info.LSN,
		Error:     peer.Info.Problem,

		ReloadError: peer.Info.ReloadError,
	}

	if status.Reachable {
		status.ForwardedClients = new(peer.Info.ForwardedClients)
		status.LostJobs = peer.Info.LostJobs
		status.SlowSyncMS = peer.Info.SlowSyncMS
	} else {
		n.explainUnreachable(&status, peer, hasLeader)
	}

	n.addReportedProblems(&status, peer)
	status.deriveState(peer, leader)
	return status
}

// explainUnreachable sets the error and advice of a member that has not responded. If peer has no error, a node with
// another ID has responded at its address.
func (n *Node) explainUnreachable(member *MemberStatus, peer *Peer, hasLeader bool) {
	isRespondingVoter := func(other Member) bool { return other.Voter && other.ID == peer.Info.ID }
	hasMessages := peer.Info.hasMessages()

	switch {
	case errors.Is(peer.Err, secretkey.ErrMismatch):
		member.Error = "it has a different secret"
		member.Advice = "give it the same -cluster-secret-file, and start it again"
	case errors.Is(peer.Err, release.ErrTooOld):
		member.Error = "it" + strings.TrimPrefix(peer.Err.Error(), peer.Address)
	case peer.Err != nil:
		member.Error = "it is not responding: " + peer.Err.Error()
		member.Advice = "start it again"
		if hasLeader {
			member.Advice += "; if its disk is lost, use an empty data directory, and it will fetch a snapshot. " +
				"If it is running, check its log, its network and its MTU. " +
				"If the machine is permanently lost, run qserver cluster remove " + shell.Quote(member.Address)
		}
	case slices.ContainsFunc(n.members(), isRespondingVoter):
		member.Error = "another member now has its address"
		member.Advice = "start it at a new address, or remove it. See " + movedNodeDocs
	case n.inOtherCluster(peer):
		member.Error = "it belongs to another cluster"
	case peer.Info.Cluster == "" && hasMessages:
		member.Error = "it is not in a cluster, and has messages of its own"
		member.Advice = "to complete a restore, stop the other nodes and move their data away; " +
			"to keep the cluster's messages instead, " + adviceStartEmpty
	case peer.Info.Cluster == "" && peer.Info.Restore > n.Restore:
		member.Error = "it expects restored data, but this node has the data from before the restore"
		member.Advice = adviceFinishRestore
	default:
		member.Error = "it has lost its data"
		if hasLeader {
			member.Error += ", and is fetching a snapshot"
		}
	}
}

// addReportedProblems sets a member's error to the first problem that shows in peer, its response: it cannot read the
// record format, cannot connect to the leader, or keeps diverged records.
func (n *Node) addReportedProblems(member *MemberStatus, peer *Peer) {
	formatErr := n.checkPeerReadsFormat(peer)
	otherwiseHealthy := peer.Err == nil && peer.Info.Problem == ""
	if formatErr != nil && otherwiseHealthy {
		member.Error = formatErr.Error()
	}

	if fault := peer.Info.ForwardFault; member.Error == "" && fault != nil {
		member.Error = "it " + fault.Error
		member.Advice = "check its DNS, and the network from it to the leader"
	}

	if member.Error == "" && len(peer.Info.Diverged) > 0 {
		member.Error = "it had records that the cluster may lack, so acknowledged messages may be missing; " +
			"they are kept in " + strings.Join(peer.Info.Diverged, " and ")
		member.Advice = "recover the messages, then move or delete what was kept. " + seeDiverged
	}
}

// deriveState sets the member's State from its Error and from peer, its response. leader is the leader's address.
func (m *MemberStatus) deriveState(peer *Peer, leader string) {
	elected := m.Address == leader
	unconfirmedLeader := elected && !peer.Info.Leader
	openingStore := m.Reachable && peer.Info.ProblemCode == problemOpening

	switch {
	case peer.Err != nil:
		m.State = StateUnreachable
	case openingStore && !elected:
		m.State = StateCatchingUp
	case m.Error != "":
		m.State = StateFaulty
	case !m.Voter: // a new member gets its vote once it has caught up
		m.markCatchingUp()
	case unconfirmedLeader || !peer.Info.HasLeader:
		m.State = StateElecting
	default:
		m.State = StateOK
		if len(peer.Info.Aside) > 0 {
			m.Advice = m.Address + " keeps unusable data in " + strings.Join(peer.Info.Aside, " and ") +
				": check its disk, and archive that data elsewhere"
		}
	}
}

const seeDiverged = `See "Diverged records" in docs/cluster.md`

// EmitStats calls emit for each line that the cluster adds to memcached's stats.
func (n *Node) EmitStats(emit func(name, value string)) {
	role := "follower"
	switch {
	case n.raft.Load() == nil:
		role = "joining"
	case n.servingAsLeader.Load():
		role = "leader"
	}

	emit("cluster_role", role)
	if leader := n.leaderAddress(); leader != "" {
		emit("cluster_leader", leader)
	}
}

// StatusHandler serves the state of the cluster as this node sees it. node is nil on a server that is not in a cluster.
func StatusHandler(node *Node) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !httpjson.AllowMethods(w, r, http.MethodGet, http.MethodHead) {
			return
		}

		if node == nil {
			httpjson.Write(w, http.StatusOK, Status{Role: "alone"})
			return
		}

		status := node.Status(r.Context())
		httpjson.Write(w, http.StatusOK, status)
	})
}

// change is a request to change the membership or the leader.
type change struct {
	Action  string `json:"action"` // "add", "remove" or "lead"
	Address string `json:"address"`
}

// changes maps a request's method and path to its action.
var changes = map[string]string{"POST " + MembersPath: "add", "DELETE " + MembersPath: "remove", "POST " + LeaderPath: "lead"}

// ChangeHandler serves membership and leadership requests on any node. The caller must authenticate them first.
func (n *Node) ChangeHandler() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		request := change{
			Action:  changes[r.Method+" "+r.URL.Path],
			Address: r.URL.Query().Get("address"),
		}
		if request.Action == "" {
			httpjson.WriteError(w, http.StatusMethodNotAllowed,
				"method not allowed; allowed: POST, and DELETE for members")
			return
		}

		err := n.change(r.Context(), request)
		respond(w, err)
	})
}

// change carries out a membership or leadership request if this node leads, and otherwise forwards it to the leader.
// It waits up to Options.Wait for a leader.
func (n *Node) change(ctx context.Context, request change) error {
	begin := time.Now()
	for !n.servingAsLeader.Load() {
		if leader := n.leaderAddress(); leader != "" && leader != n.Address {
			ctx, cancel := context.WithTimeout(ctx, catchUpTimeout+4*changeTimeout) // a frozen leader never responds
			defer cancel()
			return n.callPeer(ctx, http.MethodPost, leader, changePath, request, &struct{}{})
		}

		timedOut := time.Since(begin) > n.Wait
		if timedOut || !n.sleep(10*time.Millisecond) {
			return fmt.Errorf("%w: this requires a majority of the servers to be running", ErrNoLeader)
		}
	}

	return n.changeHere(ctx, request)
}

// changeHere carries out an operator's request to add or remove a member, or to transfer leadership. It does not
// forward the request, so this node should be the leader.
func (n *Node) changeHere(ctx context.Context, request change) error {
	switch request.Action {
	case "add":
		if err := n.Add(ctx, request.Address); err != nil {
			return err
		}
	case "remove":
		if err := n.Remove(request.Address); err != nil {
			return err
		}
	case "lead":
		if request.Address == n.Address {
			return nil
		}
		if err := n.TransferLeadership(request.Address); err != nil {
			return err
		}
	default:
		return fmt.Errorf("no such action: %q", request.Action)
	}

	n.Log.Info("the cluster was changed", "action", request.Action, "address", request.Address)
	return nil
}

// serveChange performs a change that another node has forwarded. It waits up to Options.Wait for this node to start
// leading.
func (n *Node) serveChange(w http.ResponseWriter, r *http.Request) {
	const maxBodyBytes = 64 << 10
	body := io.LimitReader(r.Body, maxBodyBytes)

	var request change
	if err := json.NewDecoder(body).Decode(&request); err != nil {
		respond(w, err)
		return
	}

	// A node that was just elected needs a moment before it serves as the leader.
	begin := time.Now()
	for !n.servingAsLeader.Load() && time.Since(begin) < n.Wait {
		if !n.sleep(10 * time.Millisecond) { // the node is closing
			respond(w, ErrNotLeader)
			return
		}
	}

	err := n.changeHere(r.Context(), request)
	respond(w, err)
}

// refuse sends an error in the endpoint's format: Kyoto Tycoon's tab-separated values under /rpc/, and otherwise JSON.
func refuse(w http.ResponseWriter, r *http.Request, status int, body apitypes.Error) {
	if !strings.HasPrefix(r.URL.Path, "/rpc/") {
		httpjson.Write(w, status, body)
		return
	}

	w.Header().Set("Content-Type", "text/tab-separated-values")
	w.WriteHeader(status)

	withoutSeparators := strings.NewReplacer("\t", " ", "\n", " ").Replace(body.Error)
	fmt.Fprintf(w, "ERROR\t%s\n", withoutSeparators)
}

// awaitLeader returns the leader's address, or "" if there is none within Options.Wait of the call or of the last
// leader's loss. With mustStepDownFirst, this node's current leadership is ignored: it counts only if it steps down and
// leads again.
func (n *Node) awaitLeader(ctx context.Context, mustStepDownFirst bool) string {
	begin := time.Now()
	for {
		leading := n.servingAsLeader.Load()
		if !leading {
			mustStepDownFirst = false // it has stepped down
		}
		if leading && !mustStepDownFirst {
			return n.Address
		}

		if leader := n.leaderAddress(); leader != "" && leader != n.Address {
			return leader
		}

		_, leaderLostAt := n.watchLeader()
		timedOut := time.Since(begin) > n.Wait
		leaderlessTooLong := !leaderLostAt.IsZero() && time.Since(leaderLostAt) > n.Wait
		if timedOut || leaderlessTooLong || ctx.Err() != nil {
			return ""
		}

		if !n.sleep(10 * time.Millisecond) {
			return "" // the node is closing
		}
	}
}
