package cluster

import (
	"context"
	"crypto/tls"
	"net"
	"testing"

	"qserver/replication/secretkey"
)

func keyOf(t *testing.T, secret string) *secretkey.Key {
	key, err := secretkey.New([]byte(secret))
	if err != nil {
		t.Fatal(err)
	}
	return key
}

func TestSecretWithBOM(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	connects := func(from, to *secretkey.Key) bool {
		n := &Node{key: from}
		n.Dial = func(_ context.Context, address string) (net.Conn, error) {
			go func() {
				if c, err := l.Accept(); err == nil {
					defer c.Close()
					tls.Server(c, to.Config(protocolRaft)).Write([]byte{1})
				}
			}()
			return net.Dial("tcp", address)
		}
		c, err := n.dialTLS(t.Context(), l.Addr().String(), protocolRaft)
		if err == nil {
			defer c.Close()
			_, err = c.Read(make([]byte, 1))
		}
		return err == nil
	}
	ours := keyOf(t, "\ufeffsecret")
	for secret, want := range map[string]bool{"secret": true, "\ufeffsecret": true, "\ufeffother": false} {
		theirs := keyOf(t, secret)
		if out, in := connects(ours, theirs), connects(theirs, ours); out != want || in != want {
			t.Errorf("peer with %q: outbound %v, inbound %v, want %v", secret, out, in, want)
		}
	}
}
