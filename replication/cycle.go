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

	hops, inCycle := hopsBefore(hops, s.id)
	hops = hops[:min(len(hops), maxUpstream)]
	ownHop := s.id + " " + s.address()
	upstream := append([]string{ownHop}, hops...)
	s.Serves.upstream.Store(&upstream)

	if inCycle {
		return upstreamCycleError(upstream)
	}
	return nil
}

// hopsBefore cuts hops at the slave with this ID, if it is listed, which leaves one lap of the cycle.
func hopsBefore(hops []string, id string) (before []string, found bool) {
	i := slices.IndexFunc(hops, func(hop string) bool { return strings.HasPrefix(hop, id) })
	if i < 0 {
		return hops, false
	}
	return hops[:i], true
}

// upstreamCycleError describes one lap of a cycle, whose hops have the form "ID ADDRESS".
func upstreamCycleError(upstream []string) error {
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
