package replication

import (
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
)

// upstreamHeader is part of the response to an upgrade. It lists the slaves from the responding server up to the
// master, as far as that server knows them, each as "ID ADDRESS": a random ID, and the address that it follows. A slave
// that finds its own ID there is part of a cycle.
const upstreamHeader = "Qserver-Upstream"

// maxUpstream limits that list.
const maxUpstream = 16

// noteUpstream returns an error if servers follow each other in a cycle. hops, sent by the server that this one
// follows, lists the slaves further up the chain, nearest first. It stores that list, with this server in front, to be
// sent on to this server's own slaves. Only Run's goroutine calls it, so s.id needs no lock.
func (s *Slave) noteUpstream(hops []string) error {
	// A server that serves no slaves cannot be part of a cycle.
	if s.Serves == nil {
		return nil
	}
	if s.id == "" {
		s.id = rand.Text()
	}

	// Each hop has the form "ID ADDRESS": a slave's random ID, and the address that it follows. If this server is
	// already listed, cut the list there, which leaves one lap of the cycle.
	selfIndex := slices.IndexFunc(hops, func(hop string) bool { return strings.HasPrefix(hop, s.id) })
	inCycle := selfIndex >= 0
	if inCycle {
		hops = hops[:selfIndex]
	}
	if len(hops) > maxUpstream {
		hops = hops[:maxUpstream]
	}

	ownHop := s.id + " " + s.address()
	upstream := append([]string{ownHop}, hops...)
	s.Serves.upstream.Store(&upstream)
	if !inCycle {
		return nil
	}

	var addresses []string
	for _, hop := range upstream {
		_, address, _ := strings.Cut(hop, " ")
		addresses = append(addresses, address)
	}
	return fmt.Errorf("replication cycle: this server follows %s, which is this server, so there is no master; dual masters are not supported: "+
		"start one server without -mhost, or promote it if it has data", strings.Join(addresses, ", which follows "))
}

// upstreamLines returns one HTTP header line per entry of upstreamHeader, or "" if this server is not a slave.
func (m *Master) upstreamLines() string {
	var lines strings.Builder
	if list := m.upstream.Load(); list != nil {
		for _, hop := range *list {
			fmt.Fprintf(&lines, "%s: %s\r\n", upstreamHeader, hop)
		}
	}
	return lines.String()
}
