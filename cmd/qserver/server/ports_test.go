package server

import (
	"net"
	"testing"
)

func TestLateCloseKeepsReopenedPort(t *testing.T) {
	p, at := newPorts(), endpoint{flag: "listen", addr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}}
	defer p.close()
	old, err := p.listen(at)
	if err != nil {
		t.Fatal(err)
	}
	p.keepOpen()
	old.Close()
	if _, err := p.listen(at); err != nil {
		t.Fatal(err)
	}
	old.Close()
	if p.address(at) != old.Addr().String() {
		t.Error("the previous instance closed the port")
	}
}
