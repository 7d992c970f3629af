package harness

import (
	"bufio"
	"bytes"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
)

// Tap is a TCP proxy between two of a test's servers, which records what passes.
type Tap struct {
	Address   string
	RefuseTLS atomic.Bool // respond to anything but plain HTTP as a 1.9 server's HTTP port does

	t       testing.TB
	mu      sync.Mutex
	streams []*bytes.Buffer // one for each direction of each connection
}

// StartTap forwards the connections to a free address to target, until the test ends.
func StartTap(t testing.TB, target string) *Tap {
	t.Helper()

	listener, err := net.Listen("tcp", FreeAddress(t))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })

	tap := &Tap{Address: listener.Addr().String(), t: t}
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			go tap.serve(client, target)
		}
	}()
	return tap
}

// serve relays one connection until either side closes it.
func (tap *Tap) serve(client net.Conn, target string) {
	defer client.Close()

	input := bufio.NewReader(client)
	first, err := input.Peek(1)
	if err != nil {
		return
	}
	isHTTP := first[0] >= 'A' && first[0] <= 'Z'
	if !isHTTP && tap.RefuseTLS.Load() {
		io.WriteString(client, "HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n")
		return
	}

	server, err := net.Dial("tcp", target)
	if err != nil {
		return
	}
	go func() {
		defer server.Close()
		tap.copy(server, input)
	}()
	tap.copy(client, server)
}

// copy records and forwards one direction of a connection.
func (tap *Tap) copy(to io.Writer, from io.Reader) {
	stream := new(bytes.Buffer)
	tap.mu.Lock()
	tap.streams = append(tap.streams, stream)
	tap.mu.Unlock()

	buf := make([]byte, 32<<10)
	for {
		count, readErr := from.Read(buf)
		tap.mu.Lock()
		stream.Write(buf[:count])
		tap.mu.Unlock()

		if _, err := to.Write(buf[:count]); err != nil || readErr != nil {
			return
		}
	}
}

// WantUnseen fails the test if one of texts has passed in plaintext, or nothing has passed at all.
func (tap *Tap) WantUnseen(texts ...string) {
	tap.t.Helper()
	tap.mu.Lock()
	defer tap.mu.Unlock()

	var all []byte
	for _, stream := range tap.streams {
		all = append(all, stream.Bytes()...)
	}

	if len(all) == 0 {
		tap.t.Errorf("nothing has passed the proxy at %s", tap.Address)
	}
	for _, text := range texts {
		if bytes.Contains(all, []byte(text)) {
			tap.t.Errorf("the proxy at %s has seen %q, want it encrypted", tap.Address, text)
		}
	}
}
