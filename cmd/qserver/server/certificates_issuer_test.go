package server

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/access/authority"
	"qserver/cmd/qserver/config"
)

// writeIssuer saves a new CA and its key in one file.
func writeIssuer(t *testing.T) (file string, cert []byte) {
	cert, key, err := authority.Generate()
	if err != nil {
		t.Fatal(err)
	}
	file = filepath.Join(t.TempDir(), "ca.pem")
	if err := os.WriteFile(file, slices.Concat(cert, key), 0o600); err != nil {
		t.Fatal(err)
	}
	return file, cert
}

func TestExpiredIssuerStopsOnlyAServerThatNeedsIt(t *testing.T) {
	file, _ := writeIssuer(t)

	synctest.Test(t, func(t *testing.T) {
		time.Sleep(201 * 365 * 24 * time.Hour)
		wantExpired := func(subject string, got any) {
			if !strings.Contains(fmt.Sprint(got), "expired at") {
				t.Errorf("%s gives %v, want the CA's expiry", subject, got)
			}
		}

		settings := &config.Config{TLSIssuerCert: file, TLSIssuerKey: file, TLSPorts: "both"}
		_, err := openCredentials(settings)
		wantExpired("a start with TLS on both ports", err)

		settings.TLSPorts = "admin"
		g, err := openCredentials(settings)
		if err != nil {
			t.Fatal(err)
		}
		wantExpired("PortWarnings", (&Server{config: settings, credentials: g}).PortWarnings())
		wantExpired("a reload", g.certificates.reload())
	})
}

// Both ports present a valid certificate for years, without a reload or a warning.
func TestIssuedCertificateIsRenewed(t *testing.T) {
	file, cert := writeIssuer(t)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(cert)

	synctest.Test(t, func(t *testing.T) {
		settings := &config.Config{TLSIssuerCert: file, TLSIssuerKey: file, AdminHosts: []string{"queue.example.com"}, ClusterListen: "q1:7001"}
		g, err := openCredentials(settings, endpoint{"listen", "192.0.2.1:11211", &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1)}})
		if err != nil {
			t.Fatal(err)
		}
		ports := map[string]*tls.Config{"memcached": g.certificates.config(), "HTTP": g.certificates.adminConfig()}

		for _, name := range []string{"q1", "queue.example.com", "192.0.2.1", "127.0.0.1", "localhost"} {
			time.Sleep(500 * 24 * time.Hour)
			if expiring := g.expiring(); len(expiring) > 0 {
				t.Errorf("at %v, -%s is reported as expiring, want nothing", time.Now(), expiring[0].flag)
			}

			for port, server := range ports {
				near, far := net.Pipe()
				go tls.Server(far, server).Handshake()
				if err := tls.Client(near, &tls.Config{RootCAs: roots, ServerName: name}).Handshake(); err != nil {
					t.Errorf("at %v, a handshake with %s on the %s port: %v", time.Now(), name, port, err)
				}
				near.Close()
			}
		}
	})
}
