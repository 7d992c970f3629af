package cluster

import (
	"context"
	"net/http"
	"time"

	"qserver/internal/httpjson"
	"qserver/replication/peerdial"
)

var ErrFollowerSilent = errFollowerSilent

// UseDNS puts the default dialer, with this resolver, in front of o.Dial.
func (o *Options) UseDNS(lookup func(context.Context, string) ([]string, error)) {
	o.dialer = &peerdial.Dialer{Log: o.Log, Lookup: lookup, Connect: o.Dial}
	o.Dial = o.dialer.Dial
}

// Via is the name under which the node forwards clients.
func (n *Node) Via() string { return n.processID() }

// BetweenChanges calls f while no membership change is in progress.
func (n *Node) BetweenChanges(f func()) {
	n.membershipMu.Lock()
	defer n.membershipMu.Unlock()
	f()
}

// RepeatMembership commits a membership entry that changes nothing, and an empty entry after it.
func (n *Node) RepeatMembership() error {
	r, s := n.raft.Load(), n.serverAt(n.Address)
	if err := r.AddVoter(s.ID, s.Address, 0, 0).Error(); err != nil {
		return err
	}
	return r.Barrier(0).Error()
}

// AgeLeaderChanges moves the known changes of leader into the past, which is cheaper than simulating that time.
func (n *Node) AgeLeaderChanges(by time.Duration) {
	changes := n.history.report()
	for i := range changes {
		changes[i].Age += by
	}
	n.history.merge(changes)
}

// HideTimeout makes the node report its lineage as 1.8 does. It must be called before Serve.
func (n *Node) HideTimeout() {
	next := n.network.http.Handler
	n.network.http.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.RawQuery != lineageQuery {
			next.ServeHTTP(w, r)
			return
		}

		own := n.lineage()
		own.Timeout = 0
		httpjson.Write(w, http.StatusOK, own)
	})
}
