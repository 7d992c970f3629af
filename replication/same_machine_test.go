package replication

import (
	"net"
	"testing"
)

func TestOnThisMachine(t *testing.T) {
	interfaces := func() (own []net.Addr, err error) {
		for _, text := range []string{"192.0.2.1/24", "2001:db8::1/64", "fe80::1/64"} {
			ip, network, _ := net.ParseCIDR(text)
			own = append(own, &net.IPNet{IP: ip, Mask: network.Mask})
		}
		return own, nil
	}
	for peer, want := range map[string]bool{
		"127.0.1.1:1":          true,
		"[::1]:1":              true,
		"192.0.2.1:1":          true,
		"[::ffff:192.0.2.1]:1": true,
		"[2001:db8::1]:1":      true,
		"192.0.2.2:1":          false,
		"[2001:db8::2]:1":      false,
		"[fe80::1%eth1]:1":     false,
		"pipe":                 false,
	} {
		if got := onThisMachine(peer, interfaces); got != want {
			t.Errorf("%s: got %v, want %v", peer, got, want)
		}
	}
}
