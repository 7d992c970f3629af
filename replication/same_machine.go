package replication

import (
	"net"
	"net/netip"
	"slices"
)

// OnThisMachine reports whether the peer of a connection, given as IP:port, has one of this machine's addresses.
func OnThisMachine(peer string) bool { return onThisMachine(peer, net.InterfaceAddrs) }

// onThisMachine implements OnThisMachine. interfaces is net.InterfaceAddrs, except in tests.
//
// Comparing the two ends of the connection would not do: Linux connects to a secondary address from the primary one.
func onThisMachine(peer string, interfaces func() ([]net.Addr, error)) bool {
	endpoint, err := netip.ParseAddrPort(peer)
	if err != nil {
		return false
	}

	ip := net.IP(endpoint.Addr().AsSlice())
	if ip.IsLoopback() {
		return true
	}
	if endpoint.Addr().Zone() != "" { // on another link, the same link-local address belongs to another machine
		return false
	}

	ownAddresses, err := interfaces()
	if err != nil {
		return false
	}
	return slices.ContainsFunc(ownAddresses, func(addr net.Addr) bool {
		network, ok := addr.(*net.IPNet)
		return ok && network.IP.Equal(ip)
	})
}
