package server

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"qserver/cmd/qserver/config"
)

const day = 24 * time.Hour

// writeCertificates writes a key, and a certificate for each lifetime in days.
func writeCertificates(t *testing.T, file string, days ...time.Duration) {
	t.Helper()
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	var text []byte
	add := func(kind string, der []byte, err error) {
		if err != nil {
			t.Fatal(err)
		}
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})...)
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	add("PRIVATE KEY", der, err)
	for _, n := range days {
		c := &x509.Certificate{NotAfter: time.Now().Add(n * day)}
		der, err := x509.CreateCertificate(rand.Reader, c, c, key.Public(), key)
		add("CERTIFICATE", der, err)
	}
	if err := os.WriteFile(file, text, 0o600); err != nil {
		t.Fatal(err)
	}
}

type warningCounter struct{ atomic.Int64 }

func (c *warningCounter) Write(line []byte) (int, error) {
	c.Add(int64(strings.Count(string(line), "expires soon")))
	return len(line), nil
}

func TestCertificateExpiresWhileRunning(t *testing.T) {
	for _, tt := range []struct {
		flag string
		days []time.Duration
	}{{"tls-cert", []time.Duration{20, 90}}, {"tls-cert", []time.Duration{90, 20}}, {"tls-ca", []time.Duration{90, 20}}, {"admin-ca", []time.Duration{20}}} {
		synctest.Test(t, func(t *testing.T) {
			dir := t.TempDir()
			file := func(flag string) string { return filepath.Join(dir, flag) }
			writeCertificates(t, file("tls-cert"), 90)
			writeCertificates(t, file("tls-ca"), 90)
			writeCertificates(t, file("admin-ca"), slices.Repeat([]time.Duration{-1, 90}, 11)...) // a system bundle
			writeCertificates(t, file(tt.flag), tt.days...)
			g, err := openCredentials(&config.Config{TLSCert: file("tls-cert"), TLSKey: file("tls-cert"), TLSCA: file("tls-ca"), AdminCA: file("admin-ca")})
			if err != nil {
				t.Fatal(err)
			}
			var logged warningCounter
			s := &Server{config: g.certificates.settings, credentials: g, log: slog.New(slog.NewTextHandler(&logged, nil))}
			go s.watchExpiry(t.Context())
			after := func(d time.Duration, want string) {
				t.Helper()
				time.Sleep(d)
				synctest.Wait()
				got, lines := strings.Join(g.warnings(), "\n"), logged.Swap(0)
				if !strings.Contains(got, want) || (got == "") != (want == "") || (lines == 0) != (want == "") {
					t.Errorf("%v: got %q and %d log lines, want %q", tt, got, lines, want)
				}
			}
			after(6*day, "")
			after(time.Hour, file(tt.flag)+" expires at 2000-01-21")
			writeCertificates(t, file(tt.flag), 90) // has no effect before the reload
			after(14*day, file(tt.flag)+" expired at 2000-01-21")
			if err := s.Reload(); err != nil {
				t.Fatal(err)
			}
			after(day, "")
		})
	}
}
