package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"

	"qserver/internal/httpjson"
	"qserver/internal/joblog"
)

const jobLogPath = ownPaths + "job-log"

// OtherJobLogs returns a handle for searching the job log of each other member. Until this node knows the members, it
// uses Options.Peers. A search goes directly to its node, so it works without a leader.
func (n *Node) OtherJobLogs() (logs []joblog.Node) {
	var addresses []string
	for _, m := range n.members() {
		addresses = append(addresses, m.Address)
	}
	if addresses == nil {
		addresses = n.Peers
	}

	for _, address := range slices.Compact(slices.Sorted(slices.Values(addresses))) {
		if address == n.Address {
			continue
		}
		logs = append(logs, joblog.Node{Name: address, Scan: func(ctx context.Context, r joblog.Request) (result joblog.Result, err error) {
			if err = n.callPeer(ctx, http.MethodGet, address, jobLogPath, r, &result); errors.Is(err, ErrUnsupported) {
				err = n.explainNoJobLog(ctx, address)
			}
			return result, err
		}})
	}
	return logs
}

// explainNoJobLog returns the error for a node whose release has no job log.
func (n *Node) explainNoJobLog(ctx context.Context, address string) error {
	release := "an older release"
	if version := n.queryAll(ctx, []string{address})[0].Info.Version; version != "" {
		release = "qserver " + version
	}
	return fmt.Errorf("it runs %s, which has no job log", release)
}

// serveJobLog searches this node's job log on behalf of another node's OtherJobLogs.
func (n *Node) serveJobLog(w http.ResponseWriter, r *http.Request) {
	n.mu.Lock()
	scan := n.server.ScanJobLog
	n.mu.Unlock()
	var request joblog.Request
	if scan == nil {
		respond(w, errors.New("it is starting"))
	} else if err := json.NewDecoder(io.LimitReader(r.Body, 1<<20)).Decode(&request); err != nil {
		respond(w, err)
	} else if result, err := scan(r.Context(), request); err != nil {
		respond(w, err)
	} else {
		httpjson.Write(w, http.StatusOK, result)
	}
}
