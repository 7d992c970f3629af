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

// noteUpstream stores the chain of slaves from this server up to the master, to be sent to this server's own slaves. It
// returns an error if the chain is a cycle.
//
// hops lists the slaves above this one, nearest first. Each hop is "ID ADDRESS": a slave's random ID, and the address
// that it follows. Only Run's goroutine calls noteUpstream, so s.id needs no lock.
func (s *Slave) noteUpstream(hops []string) error {
	localMaster := s.Serves // serves this server's own slaves
	if localMaster == nil {
		return nil // a server without slaves cannot be part of a cycle
	}
	if s.id == "" {
		s.id = rand.Text()
	}

	// If this server is listed itself, the chain is a cycle. Keep only one lap of it.
	ownIndex := slices.IndexFunc(hops, func(hop string) bool { return strings.HasPrefix(hop, s.id) })
	inCycle := ownIndex >= 0
	if inCycle {
		hops = hops[:ownIndex]
	}
	hops = hops[:min(len(hops), maxUpstream)]

	ownHop := s.id + " " + s.address()
	upstream := append([]string{ownHop}, hops...)
	localMaster.upstream.Store(&upstream)

	if inCycle {
		return upstreamCycleError(upstream)
	}
	return nil
}

// announceUpstream starts to tell this server's own slaves, if it serves any, which address it follows. The rest of the
// chain is added once that server responds. Calling withdraw ends the announcement.
func (s *Slave) announceUpstream() (withdraw func()) {
	localMaster := s.Serves
	if localMaster == nil {
		return func() {}
	}

	// noteUpstream publishes this server's own hop, followed by the given ones. With none, it cannot find a cycle.
	_ = s.noteUpstream(nil)
	withdraw = func() { localMaster.upstream.Store(nil) }
	return withdraw
}

// upstreamCycleError describes one lap of a cycle, whose hops have the form "ID ADDRESS".
func upstreamCycleError(upstream []string) error {
	var addresses []string
	for _, hop := range upstream {
		_, address, _ := strings.Cut(hop, " ")
		addresses = append(addresses, address)
	}

	chain := strings.Join(addresses, ", which follows ")
	return fmt.Errorf("replication cycle: this server follows %s, which is this server, so there is no master; "+
		"dual masters are not supported: start one server without -mhost, or promote it if it has data", chain)
}

// upstreamLines returns one HTTP header line per entry of upstreamHeader, or "" if this server is not a slave.
func (m *Master) upstreamLines() string {
	hops := m.upstream.Load()
	if hops == nil {
		return ""
	}

	var lines strings.Builder
	for _, hop := range *hops {
		fmt.Fprintf(&lines, "%s: %s\r\n", upstreamHeader, hop)
	}
	return lines.String()
}
