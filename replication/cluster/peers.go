package cluster

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"qserver/internal/apitypes"
	"qserver/internal/httpjson"
	"qserver/internal/relay"
	"qserver/storage"
)

// Paths of the requests between servers.
const (
	clusterPathPrefix = "/cluster/v1/"
	infoPath          = clusterPathPrefix + "info"
	joinPath          = clusterPathPrefix + "join"
	changePath        = clusterPathPrefix + "change"
	refusedCopyPath   = clusterPathPrefix + "refusal"
	diskProbePath     = clusterPathPrefix + "disk-probe"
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
	mux.HandleFunc("POST "+diskProbePath, n.serveDiskProbe)
	mux.HandleFunc("GET "+processIDPath, n.serveProcessID)
	mux.HandleFunc("GET "+jobLogPath, n.serveJobLog)
	mux.HandleFunc("GET "+loginsPath, n.serveLogins)
	mux.HandleFunc("GET "+newerUsersPath, n.serveNewerUsers)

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
		httpjson.Refuse(w, http.StatusConflict, apitypes.CodeLeaderChanging, "this server is starting")
		return
	}

	// The header names the follower that forwards the request. Let the API check whether that one is still alive.
	if via := r.Header.Get(viaHeader); via != "" {
		ctx := followers.With(r.Context(), via)
		r = r.WithContext(ctx)
	}
	api.ServeHTTP(w, r)
}

// serveJoin handles a node's request to replace a member, or to have its new address recorded. Nodes send it to the
// leader with requestAdmission.
func (n *Node) serveJoin(w http.ResponseWriter, r *http.Request) {
	const maxBodyBytes = 64 << 10
	body := io.LimitReader(r.Body, maxBodyBytes)

	var member Member
	if err := json.NewDecoder(body).Decode(&member); err != nil {
		respond(w, err)
		return
	}

	err := n.admit(member)
	respond(w, err)
}

// respond replies with {} if err is nil, and otherwise with err and the HTTP status for its kind.
func respond(w http.ResponseWriter, err error) {
	if err == nil {
		httpjson.Write(w, http.StatusOK, struct{}{})
		return
	}

	status := http.StatusConflict
	switch {
	case errors.Is(err, storage.ErrUnknownOutcome):
		status = http.StatusGatewayTimeout
	case errors.Is(err, ErrCopy):
		status = http.StatusGone
	case errors.Is(err, ErrNotLeader):
		status = http.StatusMisdirectedRequest
	}

	response := apitypes.NewError(status, err.Error())
	if errors.Is(err, ErrNoLeader) {
		response.Code = apitypes.CodeNoLeader
	}
	if relayed, ok := errors.AsType[remoteError](err); ok && relayed.code != "" {
		response.Code = relayed.code
	}
	httpjson.Write(w, status, response)
}

// maxPeerJSONBytes limits the size of a request or response from another node. The largest is a report of logins, with
// about 150 bytes per user.
const maxPeerJSONBytes = 64 << 20

// callPeer sends request as JSON to the node at address, and decodes the response into result. If the response to a
// POST is lost, the error wraps storage.ErrUnknownOutcome.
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
	var refused apitypes.Error
	_ = json.Unmarshal(body, &refused) // a body that is not JSON leaves the text empty

	err := remoteError{text: refused.Error, code: refused.Code}
	mayBeApplied := refused.Code != "" && refused.Applied != apitypes.AppliedNo
	switch {
	case status == http.StatusGatewayTimeout, mayBeApplied:
		err.kind = storage.ErrUnknownOutcome
	case status == http.StatusGone:
		err.kind = ErrCopy
	default:
		err.text = address + ": " + err.text
	}
	return err
}

// shortNetError shortens a network error for operators, by stripping the URL, the network operation and the system
// call.
func shortNetError(err error) error {
	if errors.Is(err, context.DeadlineExceeded) {
		return errors.New("no response in time")
	}

	if urlErr, ok := errors.AsType[*url.Error](err); ok {
		err = urlErr.Err
	}
	if opErr, ok := errors.AsType[*net.OpError](err); ok {
		err = opErr.Err
	}
	if syscallErr, ok := errors.AsType[*os.SyscallError](err); ok {
		err = syscallErr.Err
	}

	return err
}

// Peer is the result of requesting the Info of a node, which may be this one.
type Peer struct {
	Address string
	Info    Info
	Err     error // why the request failed; it wraps release.ErrTooOld for a node before 1.9
}

// queryTimeout is the timeout of a request for a node's Info.
const queryTimeout = time.Second

// queryAll requests the Info of several nodes concurrently, for at most queryTimeout. The results are in the order of
// addresses. This node's own address needs no request. The caller must not hold n.mu.
func (n *Node) queryAll(ctx context.Context, addresses []string) []Peer {
	return n.queryExcept(ctx, addresses, n.Address)
}

// queryOne requests the Info of the node at address, for at most queryTimeout. A failure is in the result's Err.
func (n *Node) queryOne(ctx context.Context, address string) Peer {
	return n.queryAll(ctx, []string{address})[0]
}

// queryExcept requests the Info of the nodes at addresses concurrently, and returns each response or error in the same
// order. For ownAddress, it uses this node's Info instead of sending a request.
func (n *Node) queryExcept(ctx context.Context, addresses []string, ownAddress string) []Peer {
	return n.queryWithin(ctx, queryTimeout, addresses, ownAddress)
}

// queryWithin is queryExcept with another time limit than queryTimeout.
func (n *Node) queryWithin(ctx context.Context, limit time.Duration, addresses []string, ownAddress string) []Peer {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()

	peers := make([]Peer, len(addresses))
	var wg sync.WaitGroup
	for i, address := range addresses {
		peers[i].Address = address
		if address == ownAddress {
			peers[i].Info = n.info()
			continue
		}

		wg.Go(func() {
			peer := &peers[i]
			sentAt := time.Now()
			peer.Err = n.callPeer(ctx, http.MethodGet, address, infoPath, nil, &peer.Info)
			peer.Info.Clock.noteRoundTrip(sentAt) // bounds the moment at which the peer read its clock
			if peer.Err == nil {
				peer.Err = n.noteVersion(address, peer.Info.Version)
			}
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
	for i, member := range members {
		addresses[i] = member.Address
	}
	return addresses
}
