package config

import (
	"net"
	"net/netip"
	"strconv"
	"strings"
)

// checkPorts refuses addresses that would need the same port on this machine. It looks up no names.
func (l *loader) checkPorts() error {
	c := l.config
	listeners := []listener{newListener("listen", c.Listen), newListener("admin", c.Admin), newListener("cluster-listen", c.ClusterListen)}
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
	flags := a.flag + " " + b.flag
	switch {
	case a.port == 0 || a.port != b.port:
		return nil
	case a.text == b.text:
		return l.conflictError(flags, "-%s and -%s are both %s: each needs its own port", a.flag, b.flag, a.text)
	case a.host == b.host || a.onAllInterfaces() || b.onAllInterfaces():
		return l.conflictError(flags, "-%s %s and -%s %s overlap: each needs its own port", a.flag, a.text, b.flag, b.text)
	}
	return nil
}

// checkNotPeer returns an error if another cluster node's address leads to one of this server's own listeners.
func (l *loader) checkNotPeer(own listener) error {
	for _, peerAddress := range l.config.Cluster {
		peer := newListener("cluster", peerAddress)
		samePort := own.port != 0 && own.port == peer.port
		sameHost := own.host == peer.host || (own.onAllInterfaces() && peer.ip.IsLoopback())
		if peerAddress != l.config.ClusterListen && samePort && sameHost {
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
	return l.host == "" || l.ip.IsUnspecified() || (l.flag == "cluster-listen" && !l.ip.IsValid())
}
