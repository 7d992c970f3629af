package cluster

import (
	"io"
	"net"
	"strings"
	"testing"
)

// The memcached server finds ReadThrough by a type assertion. Without it, each TLS record of a forwarded client would
// silently get a commit of its own.
func TestAcceptedConnectionCanBeReadThroughTheServer(t *testing.T) {
	c := prefixed(new(net.TCPConn), []byte("first "))
	transport, ok := c.(interface{ ReadThrough(io.Reader) })
	if !ok {
		t.Fatalf("prefixed returned a %T, want a type with ReadThrough", c)
	}

	transport.ReadThrough(strings.NewReader("rest"))
	got, err := io.ReadAll(c)
	if want := "first rest"; string(got) != want || err != nil {
		t.Errorf("read %q, %v; want %q", got, err, want)
	}
}
