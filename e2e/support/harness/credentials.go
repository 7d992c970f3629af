package harness

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/crypto/bcrypt"
)

// WriteAccounts writes an auth file. users alternates between names and passwords. The hashes use the minimum bcrypt
// cost, to keep tests fast.
func WriteAccounts(t testing.TB, path string, users ...string) {
	t.Helper()

	var text strings.Builder
	for i := 0; i < len(users); i += 2 {
		name := users[i]
		password := users[i+1]
		hash, err := bcrypt.GenerateFromPassword([]byte(password), bcrypt.MinCost)
		if err != nil {
			t.Fatal(err)
		}
		fmt.Fprintf(&text, "%s:%s\n", name, hash)
	}

	if err := os.WriteFile(path, []byte(text.String()), 0o600); err != nil {
		t.Fatal(err)
	}
}

// Authority is a CA for tests. File is the path of its certificate.
type Authority struct {
	File string
	Cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

// NewAuthority creates a certificate authority and writes its certificate to dir.
func NewAuthority(t testing.TB, dir, name string) *Authority {
	t.Helper()

	authority := &Authority{File: filepath.Join(dir, name+".pem")}
	template := &x509.Certificate{
		SerialNumber:          big.NewInt(1),
		Subject:               pkix.Name{CommonName: name},
		NotAfter:              time.Now().Add(time.Hour),
		IsCA:                  true,
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageCertSign,
	}

	authority.key, authority.Cert = authority.sign(t, template, authority.File)
	return authority
}

// sign creates a key and a certificate, and writes the certificate to file. If the CA has no certificate yet, the new
// one is self-signed.
func (a *Authority) sign(t testing.TB, template *x509.Certificate, file string) (*ecdsa.PrivateKey, *x509.Certificate) {
	t.Helper()

	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}

	parent := a.Cert
	signer := a.key
	if parent == nil {
		parent = template
		signer = key
	}

	der, err := x509.CreateCertificate(rand.Reader, template, parent, &key.PublicKey, signer)
	if err != nil {
		t.Fatal(err)
	}
	writePEM(t, file, "CERTIFICATE", der)

	cert, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	return key, cert
}

// Issue writes a certificate for localhost, valid for an hour, and its key. It overwrites existing files.
func (a *Authority) Issue(t testing.TB, dir, name string, serial int64) (certFile, keyFile string) {
	t.Helper()
	return a.IssueUntil(t, dir, name, serial, time.Now().Add(time.Hour))
}

// IssueUntil writes a certificate for localhost that is valid until expiry, and its key. It overwrites existing files.
func (a *Authority) IssueUntil(t testing.TB, dir, name string, serial int64, expiry time.Time) (certFile, keyFile string) {
	t.Helper()
	return a.issue(t, dir, name, &x509.Certificate{
		SerialNumber: big.NewInt(serial),
		Subject:      pkix.Name{CommonName: name},
		NotAfter:     expiry,
		IPAddresses:  []net.IP{net.IPv4(127, 0, 0, 1)},
		DNSNames:     []string{"localhost"},
	})
}

// IssueForNames is like Issue, but the certificate covers only the given host names, and no IP address.
func (a *Authority) IssueForNames(t testing.TB, dir, name string, hosts ...string) (certFile, keyFile string) {
	t.Helper()
	return a.issue(t, dir, name, &x509.Certificate{
		SerialNumber: big.NewInt(2),
		Subject:      pkix.Name{CommonName: name},
		NotAfter:     time.Now().Add(time.Hour),
		DNSNames:     hosts,
	})
}

func (a *Authority) issue(t testing.TB, dir, name string, template *x509.Certificate) (certFile, keyFile string) {
	t.Helper()

	certFile = filepath.Join(dir, name+".pem")
	keyFile = filepath.Join(dir, name+"-key.pem")

	template.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
	key, _ := a.sign(t, template, certFile)

	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	writePEM(t, keyFile, "PRIVATE KEY", der)

	return certFile, keyFile
}

func writePEM(t testing.TB, file, kind string, der []byte) {
	t.Helper()

	encoded := pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
	if err := os.WriteFile(file, encoded, 0o600); err != nil {
		t.Fatal(err)
	}
}
