package cluster

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"qserver/internal/httpjson"
	"qserver/internal/relay"
	"qserver/internal/shell"
	"qserver/storage"
)

// Membership changes take n.membershipMu, and additions n.formatMu before it, so their callers must hold neither. The
// methods members and servers are also called under those locks.

// Info is the state that a node reports to other nodes.
type Info struct {
	ID      string   `json:"id"`
	Address string   `json:"address"`
	Version string   `json:"version"`
	Cluster string   `json:"cluster"` // "": it belongs to none yet
	Empty   bool     `json:"empty"`   // it has no messages
	Peers   []string `json:"peers"`   // its Options.Peers
	Reason  string   `json:"reason,omitempty"`
	Leader  bool     `json:"leader"`            // it leads, and a majority has recently confirmed that
	LSN     uint64   `json:"lsn"`               // of the last record that it has applied
	Problem string   `json:"problem,omitempty"` // a sentence for people
	Members []Member `json:"members,omitempty"`

	Diverged []string `json:"diverged,omitempty"` // directories in which it keeps records that the cluster lacks
	Aside    []string `json:"aside,omitempty"`    // directories in which it keeps unusable data

	Reads        int    `json:"reads,omitempty"`          // newest record format that it and its slaves accept
	FormatHeldBy string `json:"format_held_by,omitempty"` // why that is not the newest one of its version

	HasLeader *bool          `json:"has_leader,omitempty"` // nil: its release does not report that
	Lags      map[string]lag `json:"lags,omitempty"`       // of a leader: the followers that do not keep up, by ID

	Stalled string `json:"stalled,omitempty"` // why its writes hang
	Refuses string `json:"refuses,omitempty"` // why it accepts no new client

	Unwritable string `json:"unwritable,omitempty"` // of a leader: why it refuses enqueues; older releases send none

	ForwardFault *forwardFault `json:"forward_fault,omitempty"`

	ProblemCode string `json:"problem_code,omitempty"` // the kind of Problem; older releases send none

	Process string    `json:"process,omitempty"` // differs between a node and its copy; older releases send none
	Last    *Position `json:"last,omitempty"`    // the end of its Raft log; nil: it is starting, or its release does not report that

	Clock *clockReport `json:"clock,omitempty"` // older releases send none

	Slaves []string `json:"slaves,omitempty"` // the sids of its connected slaves; older releases send none

	ReloadError string `json:"reload_error,omitempty"` // why its last reload failed; older releases send none
}

// Member is a node in the cluster's Raft configuration.
type Member struct {
	ID      string `json:"id"`
	Address string `json:"address"`
	Voter   bool   `json:"voter"` // it counts toward majorities; a new member does once it has caught up
}

// info returns the state that this node reports to other nodes: its identity, role, progress and problems. It takes
// n.mu.
func (n *Node) info() Info {
	n.mu.Lock()
	info := Info{
		ID:      n.self.ID,
		Address: n.Address,
		Version: n.Version,
		Cluster: n.self.Cluster,
		Peers:   n.Peers,
		Reason:  n.notJoinedReason,
	}
	store := n.store // nil while the store is being reopened
	server := n.server
	n.mu.Unlock()

	info.Leader = n.servingAsLeader.Load() && n.Confirmed() // a majority must have confirmed the leadership recently
	info.Process = n.processID()
	info.Last = n.lastEntry() // the end of the Raft log
	info.Members = n.members()

	info.setArchivedDirs(n.Dir) // where it keeps corrupt or diverged data that it has replaced
	n.checkHealthInto(&info, store, server)
	info.Clock = n.reportClock()
	if n.stopping.Load() {
		info.setProblem(errors.New(shuttingDown))
	}

	info.HasLeader = new(n.HasLeader())
	info.Lags = n.lagsIfLeading()
	if store != nil {
		info.setStoreState(store)
	}

	// The supported record format must be reported even during a reopen, so use server.Store, which stays set.
	info.setFormat(server.Store)
	return info
}

// setArchivedDirs lists the subdirectories of dataDir into which the node has moved earlier data.
func (i *Info) setArchivedDirs(dataDir string) {
	i.Diverged = divergedDirs.list(dataDir)
	i.Aside = unusableDirs.list(dataDir)
}

// checkHealthInto runs the node's health checks, and records their failures in info. store may be nil.
func (n *Node) checkHealthInto(info *Info, store *storage.Store, server Server) {
	if problem := storeProblem(store); problem != nil {
		info.setProblem(problem)
	}
	info.Stalled = failureText(n.checkLocalStall) // why writes hang
	info.Refuses = failureText(server.Accepts)    // why new clients are refused
	info.ReloadError = failureText(server.ReloadFailure)
	info.ForwardFault = n.forwardFault() // why clients cannot be forwarded to the leader
}

// lagsIfLeading returns the followers that do not keep up, or nil unless this node leads.
func (n *Node) lagsIfLeading() map[string]lag {
	if !n.servingAsLeader.Load() {
		return nil
	}
	if lags := n.lags.Load(); lags != nil {
		return *lags
	}
	return nil
}

// setFormat sets the newest record format that the node accepts, and what holds back a newer one. store is nil
// until one has been attached.
func (i *Info) setFormat(store *storage.Store) {
	if store == nil {
		i.FormatHeldBy = "starting"
		return
	}
	i.Reads = store.Reads()
	i.FormatHeldBy = store.FormatHeldBy()
}

// failureText returns the text of the error from check, or "" if check is nil or passes.
func failureText(check func() error) string {
	if check == nil {
		return ""
	}
	if err := check(); err != nil {
		return err.Error()
	}
	return ""
}

// setStoreState sets the fields that only an open store can provide.
func (i *Info) setStoreState(store *storage.Store) {
	i.Empty = store.Empty()
	i.LSN = store.AppliedLSN()
	i.Slaves = store.Retention().Connected()
	if err := store.Writable(); err != nil && !errors.Is(err, storage.ErrReadOnly) {
		i.Unwritable = err.Error()
	}
}

// clusterID returns the cluster's ID, or "" if this node belongs to none yet.
func (n *Node) clusterID() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.self.Cluster
}

// servers returns a copy of the servers in Raft's configuration, which the caller may modify. It is nil before Raft
// starts.
func (n *Node) servers() []raft.Server {
	r := n.raft.Load()
	if r == nil {
		return nil
	}
	return slices.Clone(r.GetConfiguration().Configuration().Servers)
}

// voters are the members that count for majorities.
func (n *Node) voters() []raft.Server {
	return slices.DeleteFunc(n.servers(), func(s raft.Server) bool { return s.Suffrage != raft.Voter })
}

func (n *Node) members() (list []Member) {
	for _, s := range n.servers() {
		list = append(list, Member{string(s.ID), hostPort(s.Address), s.Suffrage == raft.Voter})
	}
	return list
}

// Paths of the requests between servers.
const (
	clusterPathPrefix = "/cluster/v1/"
	infoPath          = clusterPathPrefix + "info"
	joinPath          = clusterPathPrefix + "join"
	changePath        = clusterPathPrefix + "change"
	refusedCopyPath   = clusterPathPrefix + "refusal"
)

// handler serves the HTTP requests of other nodes, which the cluster port has authenticated. Paths under
// clusterPathPrefix are the cluster's own protocol. All others are API requests, which go to Server.API.
func (n *Node) handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET "+infoPath, n.serveInfo)
	mux.HandleFunc("POST "+joinPath, n.serveJoin)
	mux.HandleFunc("POST "+changePath, n.serveChange)
	mux.HandleFunc("POST "+refusedCopyPath, n.serveRefusedCopy)
	mux.HandleFunc("POST "+drainPath, n.serveDrain)
	mux.HandleFunc("GET "+processIDPath, n.serveProcessID)
	mux.HandleFunc("GET "+jobLogPath, n.serveJobLog)

	// The prober lets the API check that the follower which has forwarded a request is still alive.
	followerProber := &relay.Prober{Alive: n.memberAlive}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.EscapedPath(), clusterPathPrefix) {
			mux.ServeHTTP(w, r) // only for these: a mux would redirect API paths with queues such as ".." and "a//b"
			return
		}

		n.serveForwardedAPI(w, r, followerProber)
	})
}

// serveForwardedAPI passes an API request to Server.API, or refuses it while the server is starting.
func (n *Node) serveForwardedAPI(w http.ResponseWriter, r *http.Request, followers *relay.Prober) {
	n.mu.Lock()
	api := n.server.API
	n.mu.Unlock()
	if api == nil {
		respond(w, errors.New("this server is starting"))
		return
	}

	// The header names the follower that forwards the request. Let the API check whether that one is still alive.
	if via := r.Header.Get(viaHeader); via != "" {
		r = r.WithContext(followers.With(r.Context(), via))
	}
	api.ServeHTTP(w, r)
}

// serveJoin is the leader's side of requestAdmission.
func (n *Node) serveJoin(w http.ResponseWriter, r *http.Request) {
	var m Member
	err := json.NewDecoder(io.LimitReader(r.Body, 64<<10)).Decode(&m)
	if err == nil {
		err = n.admit(m)
	}
	respond(w, err)
}

// respond replies with {} if err is nil, and otherwise with err and the HTTP status for its kind.
func respond(w http.ResponseWriter, err error) {
	switch {
	case err == nil:
		httpjson.Write(w, http.StatusOK, struct{}{})
	case errors.Is(err, storage.ErrUnknownOutcome):
		httpjson.WriteError(w, http.StatusGatewayTimeout, err.Error())
	case errors.Is(err, ErrCopy):
		httpjson.WriteError(w, http.StatusGone, err.Error())
	case errors.Is(err, ErrNotLeader):
		httpjson.WriteError(w, http.StatusMisdirectedRequest, err.Error())
	default:
		httpjson.WriteError(w, http.StatusConflict, err.Error())
	}
}

// maxPeerJSONBytes limits the size of a request or response from another node.
const maxPeerJSONBytes = 1 << 20

// callPeer sends request as JSON to the node at address, and decodes the response into result. If the response to a
// POST is lost, the error wraps storage.ErrUnknownOutcome. If the node lacks the endpoint, it wraps ErrUnsupported.
func (n *Node) callPeer(ctx context.Context, method, address, path string, request, result any) error {
	body, err := json.Marshal(request)
	if err != nil {
		return err
	}

	req, err := http.NewRequestWithContext(ctx, method, "https://"+address+path, bytes.NewReader(body))
	if err != nil {
		return err
	}

	status, respBody, err := n.exchangeWithPeer(req)
	if err != nil {
		return err
	}
	if status != http.StatusOK {
		return responseError(address, status, respBody)
	}
	return json.Unmarshal(respBody, result)
}

// exchangeWithPeer sends req to another node, and returns the status and body of its response.
func (n *Node) exchangeWithPeer(req *http.Request) (status int, body []byte, err error) {
	var connected atomic.Bool
	ctx := httptrace.WithClientTrace(req.Context(), &httptrace.ClientTrace{
		GotConn: func(httptrace.GotConnInfo) { connected.Store(true) },
	})

	resp, err := n.network.client.Do(req.WithContext(ctx))
	if err != nil {
		return 0, nil, peerTransportError(err, req.Method, connected.Load())
	}
	defer resp.Body.Close()

	body, err = io.ReadAll(io.LimitReader(resp.Body, maxPeerJSONBytes))
	if err != nil {
		return 0, nil, peerTransportError(err, req.Method, connected.Load())
	}
	return resp.StatusCode, body, nil
}

// peerTransportError describes a request that got no complete response. A POST may have taken effect once it has had a
// connection. An earlier failure is known to have changed nothing.
func peerTransportError(err error, method string, connected bool) error {
	if method == http.MethodPost && connected {
		return classifyChangeError(shortNetError(err)) // wraps storage.ErrUnknownOutcome
	}
	return shortNetError(err)
}

// responseError converts the response to a failed request back to an error of the kind that respond was given.
func responseError(address string, status int, body []byte) error {
	if status == http.StatusNotFound {
		return fmt.Errorf("%s: %w", address, ErrUnsupported)
	}

	var refused struct{ Error string }
	_ = json.Unmarshal(body, &refused)
	switch status {
	case http.StatusGone:
		return remoteError{refused.Error, ErrCopy}
	case http.StatusGatewayTimeout:
		return remoteError{refused.Error, storage.ErrUnknownOutcome}
	}
	return fmt.Errorf("%s: %s", address, refused.Error)
}

// shortNetError shortens a network error for operators, by stripping the URL, the network operation and the system
// call.
func shortNetError(err error) error {
	if errors.Is(err, context.DeadlineExceeded) {
		return errors.New("no response in time")
	}
	if e, ok := errors.AsType[*url.Error](err); ok {
		err = e.Err
	}
	if e, ok := errors.AsType[*net.OpError](err); ok {
		err = e.Err
	}
	if e, ok := errors.AsType[*os.SyscallError](err); ok {
		err = e.Err
	}
	return err
}

// Peer is the result of requesting the Info of a node, which may be this one.
type Peer struct {
	Address string
	Info    Info
	Err     error // why the request failed
}

// queryTimeout is the timeout of a request for a node's Info.
const queryTimeout = time.Second

// queryAll requests the Info of several nodes concurrently, for at most queryTimeout. The results are in the order of
// addresses. This node's own address needs no request. The caller must not hold n.mu.
func (n *Node) queryAll(ctx context.Context, addresses []string) []Peer {
	return n.queryExcept(ctx, addresses, n.Address)
}

// queryOne is queryAll for a single node.
func (n *Node) queryOne(ctx context.Context, address string) Peer {
	return n.queryAll(ctx, []string{address})[0]
}

// queryExcept requests the Info of the nodes at addresses concurrently, and returns each response or error in the same
// order. For the address own, it uses this node's Info instead of sending a request.
func (n *Node) queryExcept(ctx context.Context, addresses []string, own string) []Peer {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()

	peers := make([]Peer, len(addresses))
	var wg sync.WaitGroup
	for i, at := range addresses {
		peers[i].Address = at
		if at == own {
			peers[i].Info = n.info()
			continue
		}
		wg.Go(func() {
			p := &peers[i]
			sent := time.Now()
			p.Err = n.callPeer(ctx, http.MethodGet, at, infoPath, nil, &p.Info)
			p.Info.Clock.noteRoundTrip(sent) // bounds the moment at which the peer read its clock
		})
	}
	wg.Wait()
	return peers
}

// queryMembers returns the members and, in the same order, their responses.
func (n *Node) queryMembers(ctx context.Context) ([]Member, []Peer) {
	members := n.members()
	return members, n.queryAll(ctx, addressesOf(members))
}

func addressesOf(members []Member) []string {
	addresses := make([]string, len(members))
	for i, m := range members {
		addresses[i] = m.Address
	}
	return addresses
}

// admit records a member's new address, or lets an empty node replace the member whose address it has. It fails if
// neither m's ID nor its address belongs to a member, and returns ErrNotLeader unless this node leads.
func (n *Node) admit(m Member) error {
	if !n.servingAsLeader.Load() {
		return ErrNotLeader
	}

	members := n.members()
	byID := slices.IndexFunc(members, func(old Member) bool { return old.ID == m.ID })

	var err error
	switch {
	case byID < 0:
		err = n.admitReplacement(m, members)
	case members[byID].Address != m.Address:
		err = n.admitMoved(m, members[byID])
	}
	if err != nil {
		return err
	}

	// A replacement was added beside the old member with the same address, which can go now.
	return n.removeReplaced()
}

// admitReplacement adds m, whose ID is new, provided that it has the address of one of the members.
func (n *Node) admitReplacement(m Member, members []Member) error {
	if !slices.Contains(addressesOf(members), m.Address) {
		return fmt.Errorf("%s is not a member's address: add it with qserver cluster add %s", m.Address, shell.Quote(m.Address))
	}
	if err := n.verifyAndAdd(m); err != nil {
		return err
	}
	n.Log.Warn("a member has lost its data or was replaced: it will get a snapshot", "address", m.Address)
	return nil
}

// admitMoved records that the member old now has m's address.
func (n *Node) admitMoved(m, old Member) error {
	// If the member still runs at its old address, m is a copy of it.
	if err := n.requireVacated(old, m.Address); err != nil {
		return err
	}
	if err := n.verifyAndAdd(m); err != nil {
		return err
	}
	n.Log.Info("a member's address has changed", "address", m.Address)
	return nil
}

// verifyAndAdd adds m to the configuration, provided that its address really leads to the node with its ID.
func (n *Node) verifyAndAdd(m Member) error {
	p := n.queryOne(n.ctx, m.Address)
	if p.Err != nil || p.Info.ID != m.ID {
		return fmt.Errorf("%s is unreachable or belongs to another server: -cluster-listen must be this server's own address", m.Address)
	}
	return n.addPeer(&p)
}

// Add adds the node at address, which must be running and empty, to the cluster. The node receives a snapshot, and
// becomes a voter once it has caught up. Add returns ErrNotLeader unless this node leads.
func (n *Node) Add(ctx context.Context, address string) error {
	if !n.servingAsLeader.Load() {
		return ErrNotLeader
	}

	p := n.queryOne(ctx, address)
	switch {
	case p.Err != nil:
		return fmt.Errorf("start the new server first, with the same -cluster list plus its own address: %w", p.Err)
	case p.Info.Address != address:
		return fmt.Errorf("the server at %s identifies itself as %s", address, p.Info.Address)
	case p.Info.Cluster == n.clusterID(): // an earlier attempt may have been lost with its leader
		if slices.ContainsFunc(n.members(), func(m Member) bool { return m.ID == p.Info.ID }) {
			return fmt.Errorf("%s is already a member", address)
		}
	case p.Info.Cluster != "":
		return fmt.Errorf("%s belongs to another cluster", address)
	case !p.Info.Empty:
		return fmt.Errorf("%s has messages of its own: %s", address, adviceStartEmpty)
	}

	return n.addPeer(&p)
}

// Remove takes a member out of the cluster. The leader can't remove itself, and a working majority must remain. After
// an error that wraps storage.ErrUnknownOutcome the change may still take effect; the same holds for Add and HandOver.
func (n *Node) Remove(address string) error {
	if !n.servingAsLeader.Load() {
		return ErrNotLeader
	}

	toRemove := n.membersAt(address)
	if len(toRemove) > 1 {
		// A replaced node has left its old ID at this address. Spare the member that responds there now.
		running := n.queryOne(n.ctx, address)
		toRemove = slices.DeleteFunc(toRemove, func(m Member) bool { return m.ID == running.Info.ID })
	}

	switch {
	case len(toRemove) == 0:
		return fmt.Errorf("%s is not a member", address)
	case toRemove[0].ID == n.self.ID:
		return fmt.Errorf("%s is the leader: transfer leadership first (qserver cluster lead ADDRESS)", address)
	}
	return n.removeServer(raft.ServerID(toRemove[0].ID))
}

// memberLoop does the periodic upkeep of the membership. The leader gives new members their votes and removes replaced
// ones. Any other node stops if it has been removed.
func (n *Node) memberLoop() {
	if n.addressChanged() {
		n.Log.Warn("this server's address has changed", "advice", "if no leader is elected, see "+movedNodeDocs)
	}

	lastLeader := leaderSighting{at: time.Now()}
	for n.awaitTick() {
		lastLeader = n.disconnectStrandedClients(lastLeader)

		if n.servingAsLeader.Load() {
			n.maintainMembers()
			continue
		}

		// The leader sends nothing to a removed node, which therefore has to ask once it hears of no leader.
		leaderSilent := time.Since(lastLeader.at) > 2*time.Second
		if leaderSilent && n.checkRemoved() {
			n.requestStop(ErrRemoved)
			return
		}
	}
}

// leaderSighting is the last leader that a node has known, and when it last did.
type leaderSighting struct {
	address string
	at      time.Time
}

// disconnectStrandedClients disconnects the clients that are forwarded to a former leader, or all of them after
// Options.Wait without a leader. It returns the sighting for the next call.
func (n *Node) disconnectStrandedClients(last leaderSighting) leaderSighting {
	leader := n.leaderAddress()
	if leader == "" {
		if time.Since(last.at) > n.Wait {
			n.closeForwardedExcept("") // all of them
		}
		return last
	}

	// When the leader changes, electionLoop closes the old connections after a grace period. So act only on a leader
	// that is seen for the second time, to catch connections that were opened during the election.
	if leader == last.address {
		n.closeForwardedExcept(leader)
	}
	return leaderSighting{address: leader, at: time.Now()}
}

// maintainMembers records the leader's own new address, removes replaced members, and makes new ones voters once they
// have caught up.
func (n *Node) maintainMembers() {
	if n.addressChanged() { // followers forward their clients to the recorded address
		if err := n.admit(Member{ID: n.self.ID, Address: n.Address}); err != nil {
			n.Log.Warn("cannot record this server's new address; retrying", "error", err)
		}
	}
	if err := n.removeReplaced(); err != nil {
		n.Log.Warn("a replaced member was not removed; retrying", "error", err)
	}
	n.promoteMembers()
}

// checkRemoved reports whether a confirmed leader no longer lists this node as a member. It returns false if no leader
// responds. A node that has never received the membership does not count as removed, and requests admission again.
func (n *Node) checkRemoved() bool {
	addresses := append(addressesOf(n.members()), n.Peers...)
	slices.Sort(addresses)

	for _, p := range n.queryAll(n.ctx, slices.Compact(addresses)) {
		isOurLeader := p.Err == nil && p.Info.Leader && p.Info.Cluster == n.clusterID()
		if !isOurLeader {
			continue
		}

		listed := slices.ContainsFunc(p.Info.Members, func(m Member) bool { return m.ID == n.self.ID })
		if !listed && len(n.members()) == 0 {
			// The change that added this node was lost with its leader. Like any new node, it replaces a member or
			// waits for Add.
			_ = n.requestAdmission(p.Address)
			return false
		}
		return !listed
	}
	return false
}
