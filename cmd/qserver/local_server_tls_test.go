package main

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"net/http"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"qserver/cmd/qserver/servertest"
	"qserver/e2e/support/harness"
)

type testCertificate struct {
	*x509.Certificate
	key              ed25519.PrivateKey
	chainPEM, keyPEM string // the chain omits the root, unless this is one
}

// certify returns a certificate for DNS names, or a CA if there are none. With a nil issuer, it is self-signed.
func certify(t *testing.T, issuer *testCertificate, names ...string) *testCertificate {
	t.Helper()
	public, key, _ := ed25519.GenerateKey(nil)
	c := &testCertificate{key: key, Certificate: &x509.Certificate{
		Subject:               pkix.Name{CommonName: rand.Text()},
		NotAfter:              time.Now().Add(time.Hour),
		DNSNames:              names,
		IsCA:                  len(names) == 0,
		BasicConstraintsValid: true,
	}}
	if issuer == nil {
		issuer = c
	}
	c.Issuer = issuer.Subject

	encode := func(kind string, der []byte, err error) string {
		if err != nil {
			t.Fatal(err)
		}
		return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	c.keyPEM = encode("PRIVATE KEY", der, err)
	der, err = x509.CreateCertificate(rand.Reader, c.Certificate, issuer.Certificate, public, issuer.key)
	c.chainPEM = encode("CERTIFICATE", der, err)
	if issuer.Issuer.CommonName != issuer.Subject.CommonName {
		c.chainPEM += issuer.chainPEM
	}
	return c
}

// write stores the key and the chain in one file.
func (c *testCertificate) write(t *testing.T, file string) string {
	return writeText(t, file, c.keyPEM+c.chainPEM)
}

func TestLocalCommandsWithDNSOnlyCertificate(t *testing.T) {
	t.Parallel()
	const name = "q1.test"
	root := certify(t, nil)
	issuer := certify(t, root)
	chained := certify(t, issuer, name)
	selfSigned := certify(t, nil, name)
	nextIssuers := certify(t, certify(t, root), name)

	dir := t.TempDir()
	rootFile := root.write(t, filepath.Join(dir, "root.pem"))
	adminCA := []string{"QSERVER_ADMIN_CA=" + rootFile}
	systemCA := []string{"SSL_CERT_FILE=" + rootFile}
	served := chained.write(t, filepath.Join(dir, "served.pem")) // not cert.pem, which the server would reload by itself
	s := servertest.Start(t, "-tls-cert", served, "-tls-key", served, "-tls-ports", "both")
	file := writeText(t, filepath.Join(dir, "q.yaml"), "tls-ports: both\ntls-cert: cert.pem\nadmin: "+s.AdminAddr())

	for _, tt := range []struct {
		name           string
		served, onDisk *testCertificate
		env            []string
		wantErr        string
	}{
		{"self-signed", selfSigned, selfSigned, nil, ""},
		{"chain", chained, chained, nil, ""},
		{"chain with admin-ca", chained, chained, adminCA, ""},
		{"admin-ca is for other servers", selfSigned, selfSigned, adminCA, ""},
		{"renewed wildcard", certify(t, issuer, "*.q.test"), certify(t, issuer, "*.q.test"), nil, ""},
		{"renewed with a further name", chained, certify(t, issuer, "new.test", name), nil, ""},
		{"renewed by another intermediate", chained, nextIssuers, adminCA, ""},
		{"renewed by a public CA", chained, nextIssuers, systemCA, ""},
		{"self-signed and replaced", selfSigned, certify(t, nil, name), nil, "reload it"},
		{"a self-signed file admits no other CA", chained, selfSigned, systemCA, "does not present"},
		{"another name", certify(t, issuer, "other.test"), chained, adminCA, "different host"},
		{"another CA", selfSigned, chained, adminCA, "does not present"},
		{"a chosen server", chained, chained, append(adminCA, "QSERVER_ADMIN="+s.AdminAddr()), "different host"},
	} {
		if runtime.GOOS == "darwin" && strings.Contains(tt.name, "public CA") {
			continue // macOS ignores SSL_CERT_FILE
		}
		tt.served.write(t, served)
		if err := s.Reload(); err != nil {
			t.Fatal(err)
		}
		tt.onDisk.write(t, filepath.Join(dir, "cert.pem"))

		for _, args := range [][]string{{"health"}, {"backup", filepath.Join(t.TempDir(), "backup")}} {
			_, err := harness.Command{Args: args, Env: append(tt.env, "QSERVER_CONFIG="+file)}.Run(t)
			if (err == nil) != (tt.wantErr == "") || !strings.Contains(harness.ErrText(err), tt.wantErr) {
				t.Errorf("%s: %s: got the error %v, want %q", tt.name, args[0], err, tt.wantErr)
			}
		}
	}
}

func TestLocalCommandsWithConstrainedIssuer(t *testing.T) {
	t.Parallel()
	issuer := certify(t, nil)
	issuer.PermittedDNSDomains = []string{"example.com"}
	issuer.ExcludedIPRanges = []*net.IPNet{{IP: net.IPv4zero.To4(), Mask: net.CIDRMask(0, 32)}}
	der, err := x509.CreateCertificate(rand.Reader, issuer.Certificate, issuer.Certificate, issuer.key.Public(), issuer.key)
	if err != nil {
		t.Fatal(err)
	}
	issuer.chainPEM = string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))

	dir := t.TempDir()
	ca := issuer.write(t, filepath.Join(dir, "ca.pem"))
	s := servertest.Start(t, "-tls-issuer-cert", ca, "-tls-issuer-key", ca, "-tls-ports", "both", "-admin-hosts", "q1.example.com")
	file := writeText(t, filepath.Join(dir, "q.yaml"), "tls-ports: both\ntls-issuer-cert: ca.pem\nadmin: "+s.AdminAddr())

	harness.Command{Args: []string{"health"}, Env: []string{"QSERVER_CONFIG=" + file}}.MustRun(t)
}

func TestHTTPPortAcceptsTheNamesOfItsCertificate(t *testing.T) {
	t.Parallel()
	cert := certify(t, nil, "old.test").write(t, filepath.Join(t.TempDir(), "cert.pem"))
	plain := servertest.Start(t, "-tls-cert", cert, "-tls-key", cert)
	s := servertest.Start(t, "-tls-cert", cert, "-tls-key", cert, "-tls-ports", "both")
	client := http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}}
	check := func(url, host string, want int) {
		t.Helper()
		request, _ := http.NewRequest(http.MethodGet, url+"/healthz", nil)
		request.Host = host
		response, err := client.Do(request)
		if err != nil {
			t.Fatal(err)
		}
		response.Body.Close()
		if response.StatusCode != want {
			t.Errorf("%s with Host %s: got status %d, want %d", url, host, response.StatusCode, want)
		}
	}
	check("https://"+s.AdminAddr(), "old.test", 200)
	check("http://"+plain.AdminAddr(), "old.test", 421)

	certify(t, nil, "new.test", "*.q.test").write(t, cert)
	if err := s.Reload(); err != nil {
		t.Fatal(err)
	}
	for host, want := range map[string]int{"NEW.test:1978": 200, "a.q.test": 200, "a.b.q.test": 421, "q.test": 421, "old.test": 421} {
		check("https://"+s.AdminAddr(), host, want)
	}
}
