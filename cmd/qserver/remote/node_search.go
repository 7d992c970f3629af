package remote

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"slices"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/replication"
)

// headStart is how long a node may take to respond to a probe before the next node is probed too. Its own probe
// continues, so a list still works if every node is slow.
const headStart = 2 * time.Second

var errNoResponse = errors.New("no response")

// nodeSearch finds the nodes of a list to which one request is sent.
type nodeSearch struct {
	nodes      []replication.Client
	candidates []int   // the indexes of the nodes that have not failed, in order of preference
	errs       []error // for each node, why it was last skipped
}

// newNodeSearch returns a search that prefers the node with the index first, and then follows the order of the list.
func newNodeSearch(nodes []replication.Client, first int) *nodeSearch {
	candidates := []int{first}
	for node := range nodes {
		if node != first {
			candidates = append(candidates, node)
		}
	}
	return &nodeSearch{nodes: nodes, candidates: candidates, errs: make([]error, len(nodes))}
}

// exclude records that a node has failed, so that next does not return it.
func (s *nodeSearch) exclude(node int, err error) {
	s.errs[node] = err
	s.candidates = slices.DeleteFunc(s.candidates, func(candidate int) bool { return candidate == node })
}

// probeResult is a node's response to a probe. err is nil if the node is ready.
type probeResult struct {
	node      int
	responded bool
	err       error
}

// next returns a candidate that is ready. If there is none, it returns the first that responds at all: a slave can
// still serve reads, and a node without a leader can show its status or wait for the election.
func (s *nodeSearch) next(ctx context.Context) (node int, found bool) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	unprobed := slices.Clone(s.candidates)
	results := make(chan probeResult, len(unprobed)) // so that an abandoned probe can end
	for remaining := len(unprobed); remaining > 0; {
		if len(unprobed) > 0 {
			node := unprobed[0]
			unprobed = unprobed[1:]
			s.errs[node] = errNoResponse
			go func() { results <- s.probe(ctx, node) }()
		}

		select {
		case <-time.After(headStart):
		case result := <-results:
			if result.err == nil {
				return result.node, true
			}

			remaining--
			s.errs[result.node] = result.err
			if !result.responded {
				s.exclude(result.node, result.err)
			}
		}
	}

	if len(s.candidates) == 0 || ctx.Err() != nil {
		return 0, false
	}
	return s.candidates[0], true
}

// probe asks a node whether it is ready. It uses the check for workers, which a node with a full disk passes.
func (s *nodeSearch) probe(ctx context.Context, node int) probeResult {
	ctx, cancel := context.WithTimeout(ctx, getTimeout)
	defer cancel()

	client := s.nodes[node]
	client.Login = "" // the endpoint is public

	const maxBodySize = 4 << 10
	status, body, err := client.Ask(ctx, http.MethodGet, "/readyz?for=workers", nil, maxBodySize)
	_, wantsLogin := errors.AsType[*replication.Refused](err) // as a reverse proxy may
	if err != nil && !wantsLogin {
		return probeResult{node: node, err: err}
	}
	if status == http.StatusOK {
		return probeResult{node: node, responded: true}
	}

	reason := "not ready"
	var health struct {
		Error string `json:"error"`
	}
	if err := json.Unmarshal(body, &health); err == nil && health.Error != "" {
		reason += ": " + cli.Printable(health.Error)
	}
	return probeResult{node: node, responded: true, err: errors.New(reason)}
}
