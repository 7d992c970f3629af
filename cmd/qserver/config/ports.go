package config

import (
	"net"
	"net/netip"
	"strconv"
	"strings"
)

// checkPorts refuses addresses that would need the same port on this machine. It looks up no names.
func (l *loader) checkPorts() error {
	listeners := []listener{
		newListener("listen", l.config.Listen),
		newListener("admin", l.config.Admin),
		newListener("cluster-listen", l.config.ClusterListen),
	}

	for i, own := range listeners {
		for _, other := range listeners[i+1:] {
			if err := l.checkOverlap(own, other); err != nil {
				return err
			}
		}

		if err := l.checkNotPeer(own); err != nil {
			return err
		}
	}
	return nil
}

// checkOverlap returns an error if two of this server's listeners need the same port.
func (l *loader) checkOverlap(a, b listener) error {
	samePort := a.port != 0 && a.port == b.port // 0 means any free port, or that the flag is not set
	if !samePort {
		return nil
	}

	flags := a.flag + " " + b.flag
	if a.text == b.text {
		return l.conflictError(flags, "-%s and -%s are both %s: each needs its own port", a.flag, b.flag, a.text)
	}

	hostsOverlap := a.host == b.host || a.onAllInterfaces() || b.onAllInterfaces()
	if hostsOverlap {
		return l.conflictError(flags, "-%s %s and -%s %s overlap: each needs its own port", a.flag, a.text, b.flag, b.text)
	}
	return nil
}

// checkNotPeer returns an error if another cluster node's address leads to one of this server's own listeners.
func (l *loader) checkNotPeer(own listener) error {
	for _, peerAddress := range l.config.Cluster {
		if peerAddress == l.config.ClusterListen {
			continue // this node's own entry
		}

		peer := newListener("cluster", peerAddress)
		samePort := own.port != 0 && own.port == peer.port
		reachedByLoopback := own.onAllInterfaces() && peer.ip.IsLoopback()
		sameHost := own.host == peer.host || reachedByLoopback
		if samePort && sameHost {
			flagNames := "cluster " + own.flag // a space-separated list
			return l.conflictError(flagNames,
				"-cluster names %s as another node, but this server's -%s %s listens there",
				peerAddress, own.flag, own.text)
		}
	}
	return nil
}

// listener is the address in a flag.
type listener struct {
	flag, text string
	host       string     // in canonical form
	ip         netip.Addr // invalid for a host name
	port       int        // 0: any free one, or the flag is not set
}

// newListener parses a flag's host:port, and normalizes the host so that two spellings of an address compare equal.
// text has already been validated, or is empty.
func newListener(flag, text string) listener {
	host, port, _ := net.SplitHostPort(text)
	parsed := listener{flag: flag, text: text, host: strings.ToLower(host)}
	parsed.port, _ = strconv.Atoi(port)

	if parsed.host == "localhost" {
		parsed.host = "127.0.0.1"
	}
	if ip, err := netip.ParseAddr(parsed.host); err == nil {
		parsed.ip = ip.Unmap()
		parsed.host = parsed.ip.String()
	}
	return parsed
}

// onAllInterfaces reports whether the port is opened on all addresses, as it is for a host name in -cluster-listen.
func (l listener) onAllInterfaces() bool {
	isWildcard := l.host == "" || l.ip.IsUnspecified()
	isClusterHostName := l.flag == "cluster-listen" && !l.ip.IsValid()
	return isWildcard || isClusterHostName
}
