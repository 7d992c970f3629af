package replication_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net/http/httptest"
	"strings"
	"testing"

	"qserver/replication"
)

// TestTLS follows a master whose HTTP port speaks TLS, and says what to do where the two sides don't fit.
func TestTLS(t *testing.T) {
	m := newNode(t, 1, quick()).lead()
	put(t, m.store, "q", 0, 100)
	overTLS, plain := httptest.NewUnstartedServer(m.handler()), m.serveHTTP()
	overTLS.Config.ConnContext = replication.ConnContext
	overTLS.StartTLS()
	defer overTLS.Close()
	right, none := x509.NewCertPool(), x509.NewCertPool()
	right.AddCert(overTLS.Certificate())
	trust := func(pool *x509.CertPool) func() *tls.Config {
		return func() *tls.Config { return &tls.Config{RootCAs: pool, NextProtos: []string{"http/1.1"}} }
	}
	address := overTLS.Listener.Addr().String()
	_, port, _ := strings.Cut(address, ":")

	s := newNode(t, 2, quick()).openAsSlave()
	for _, tt := range []struct {
		name, address string
		tls           func() *tls.Config
		want          string
	}{
		{"plain to TLS", address, nil, "it requires TLS: pass -admin-ca FILE"},
		{"plain to TLS by a config of none", address, func() *tls.Config { return nil }, "it requires TLS: pass -admin-ca FILE"},
		{"TLS to plain", plain.Listener.Addr().String(), trust(right), "does not use TLS: start that server with -tls-ports"},
		{"another authority", address, trust(none), "not signed by a CA in -admin-ca"},
		{"another name", "localhost:" + port, trust(right), "is for a different host"},
	} {
		s.in.Address, s.in.TLS = tt.address, tt.tls
		if err := replication.Once(s.in, t.Context()); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: got %v, want %q", tt.name, err, tt.want)
		}
	}

	s.in.Address, s.in.TLS = address, trust(right)
	if err := replication.Once(s.in, t.Context()); !errors.Is(err, replication.ErrSnapshotReady) {
		t.Fatalf("got %v, want a copy", err)
	}
	s.reopen("master:1978")
	s.in.Address, s.in.TLS, s.in.Dial = address, trust(right), nil
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- s.in.Run(ctx) }()
	put(t, m.store, "q", 100, 3000) // more than a frame
	caughtUp(t, m, s)
	cancel()
	if err := <-ended; err != nil {
		t.Error(err)
	}
	m.out.Detach()
}
