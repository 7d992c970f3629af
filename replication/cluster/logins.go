package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"qserver/internal/apitypes"
	"qserver/internal/httpjson"
)

const (
	loginsPath = clusterPathPrefix + "logins"
	loginsWait = 5 * time.Second // half of the time that a command waits for a response
)

// OtherLogins asks all other members for their logins on behalf of user, and returns a report for each. A member that
// fails or does not respond in time is listed as missing in its report. It works without a leader.
func (n *Node) OtherLogins(ctx context.Context, user string) []apitypes.Logins {
	ctx, cancel := context.WithTimeout(ctx, loginsWait)
	defer cancel()

	addresses := n.otherAddresses()
	reports := make([]apitypes.Logins, len(addresses))

	var requests sync.WaitGroup
	for i, address := range addresses {
		requests.Go(func() { reports[i] = n.loginsAt(ctx, address, user) })
	}
	requests.Wait()
	return reports
}

// loginsAt returns the report of the node at address, or one that says why it is missing.
func (n *Node) loginsAt(ctx context.Context, address, user string) (report apitypes.Logins) {
	err := n.callPeer(ctx, http.MethodGet, address, loginsPath+"?user="+url.QueryEscape(user), nil, &report)
	if err == nil {
		return report
	}

	reason := strings.TrimPrefix(err.Error(), address+": ")
	if ctx.Err() != nil {
		reason = fmt.Sprintf("no response within %v", loginsWait)
	}
	return apitypes.Logins{Missing: []apitypes.MissingServer{{Server: address, Reason: reason}}}
}

// serveLogins reports this node's logins to another node's OtherLogins.
func (n *Node) serveLogins(w http.ResponseWriter, r *http.Request) {
	n.mu.Lock()
	logins := n.server.Logins
	n.mu.Unlock()
	if logins == nil {
		respond(w, errors.New("it is starting"))
		return
	}

	report, err := logins(r.URL.Query().Get("user"))
	if err != nil {
		respond(w, err)
		return
	}
	httpjson.Write(w, http.StatusOK, report)
}
