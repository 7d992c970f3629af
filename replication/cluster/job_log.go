package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"slices"

	"qserver/internal/httpjson"
	"qserver/jobs/joblog"
)

const jobLogPath = clusterPathPrefix + "job-log"

// OtherJobLogs returns a handle for searching the job log of each other member. Until this node knows the members, it
// uses Options.Peers. A search goes directly to its node, so it works without a leader.
func (n *Node) OtherJobLogs() (logs []joblog.Node) {
	for _, address := range n.otherAddresses() {
		scan := func(ctx context.Context, request joblog.Request) (joblog.Result, error) {
			return n.scanJobLogAt(ctx, address, request)
		}
		logs = append(logs, joblog.Node{Name: address, Scan: scan})
	}
	return logs
}

// otherAddresses returns the sorted addresses of the other members or, until they are known, of the other peers.
func (n *Node) otherAddresses() []string {
	addresses := addressesOf(n.members())
	if len(addresses) == 0 {
		addresses = slices.Clone(n.Peers)
	}

	slices.Sort(addresses)
	addresses = slices.Compact(addresses)
	return slices.DeleteFunc(addresses, func(address string) bool { return address == n.Address })
}

// scanJobLogAt searches the job log of the node at address.
func (n *Node) scanJobLogAt(ctx context.Context, address string, request joblog.Request) (joblog.Result, error) {
	var result joblog.Result
	err := n.callPeer(ctx, http.MethodGet, address, jobLogPath, request, &result)
	return result, err
}

// serveJobLog searches this node's job log on behalf of another node's OtherJobLogs.
func (n *Node) serveJobLog(w http.ResponseWriter, r *http.Request) {
	n.mu.Lock()
	scan := n.server.ScanJobLog
	n.mu.Unlock()
	if scan == nil {
		respond(w, errors.New("it is starting"))
		return
	}

	var request joblog.Request
	body := io.LimitReader(r.Body, maxPeerJSONBytes)
	if err := json.NewDecoder(body).Decode(&request); err != nil {
		respond(w, err)
		return
	}

	result, err := scan(r.Context(), request)
	if err != nil {
		respond(w, err)
		return
	}
	httpjson.Write(w, http.StatusOK, result)
}
