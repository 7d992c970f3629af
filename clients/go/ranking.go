package qserver

import (
	"slices"
	"sync"
)

const maxFailed = 64 // endpoints that a ranking remembers

// ranking tracks which servers to try first.
type ranking struct {
	lookups sync.Map // for each host with a pending lookup, a context that is done once that ends or is late

	mu     sync.Mutex // guards the rest
	first  endpoint   // the last that worked and is no follower or, after its failure, the next host without an address
	failed []endpoint // with the most recent last

	resolved map[int][]endpoint // the latest successful lookup of each host
}

// firstHost returns the index of the host that a call should try first.
func (r *ranking) firstHost() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.first.host
}

// searchOrder returns the steps of a search for the leader. The preferred server comes first. Each host follows, as
// an endpoint without an address.
func (r *ranking) searchOrder(hostCount int) (steps []endpoint) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.first.address != "" && !isSocket(r.first.address) {
		steps = append(steps, r.first)
	}
	for i := range hostCount {
		steps = append(steps, endpoint{host: (r.first.host + i) % hostCount})
	}
	return steps
}

// remember records the result of a host's lookup.
func (r *ranking) remember(host int, endpoints []endpoint) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.resolved == nil {
		r.resolved = map[int][]endpoint{}
	}
	r.resolved[host] = slices.Clone(endpoints)
}

// remembered returns a copy of a host's last known endpoints.
func (r *ranking) remembered(host int) []endpoint {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.resolved[host])
}

// sort orders a host's endpoints for connecting: the preferred one comes first, and the latest failure last.
func (r *ranking) sort(endpoints []endpoint) {
	r.mu.Lock()
	defer r.mu.Unlock()

	rank := func(server endpoint) int {
		if server == r.first {
			return -2
		}
		return slices.Index(r.failed, server) // -1 if it has not failed
	}
	slices.SortStableFunc(endpoints, func(a, b endpoint) int { return rank(a) - rank(b) })
}

// prefer makes later rounds start with this server.
func (r *ranking) prefer(server endpoint) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.first = server
}

// deprioritize makes later rounds try the other servers before this one. hostCount is the number of hosts in the URL.
func (r *ranking) deprioritize(server endpoint, hostCount int) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.failed = slices.DeleteFunc(r.failed, func(other endpoint) bool { return other == server })
	r.failed = append(r.failed, server)
	if len(r.failed) > maxFailed {
		r.failed = r.failed[1:] // forget the oldest failure
	}

	if r.first.host == server.host {
		r.first = endpoint{host: (server.host + 1) % hostCount}
	}
}
