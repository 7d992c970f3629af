package authority

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"slices"
	"strings"
	"testing"
	"time"
)

const day = 24 * time.Hour

var today = time.Date(2027, time.March, 1, 12, 0, 0, 0, time.UTC)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func generate(t *testing.T) (cert, key []byte) {
	t.Helper()
	cert, key, err := Generate()
	if err != nil {
		t.Fatal(err)
	}
	return cert, key
}

// verify does what a client does that trusts root, connects to name, and whose clock shows now.
func verify(c *tls.Certificate, root *x509.Certificate, name string, now time.Time) error {
	options := x509.VerifyOptions{DNSName: name, CurrentTime: now, Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool()}
	options.Roots.AddCert(root)
	for _, der := range c.Certificate[1:] {
		options.Intermediates.AddCert(must(x509.ParseCertificate(der)))
	}
	_, err := c.Leaf.Verify(options)
	return err
}

func TestWhatClientsRequire(t *testing.T) {
	ca := must(Parse(generate(t)))
	other := must(Parse(generate(t)))
	issued := must(ca.issue([]string{"q1", "q1.example.com.", "192.0.2.1", "[2001:db8::1]"}, today))
	leaf := issued.Leaf

	for requirement, met := range map[string]bool{
		"P-256":                   leaf.PublicKey.(*ecdsa.PublicKey).Curve == elliptic.P256(),
		"serverAuth alone":        slices.Equal(leaf.ExtKeyUsage, []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}),
		"a key usage on the CA":   ca.Certificate.KeyUsage&x509.KeyUsageCertSign != 0,
		"an authority key ID":     len(leaf.AuthorityKeyId) > 0,
		"a subject of its own":    !bytes.Equal(leaf.RawSubject, leaf.RawIssuer),
		"a subject for each CA":   !bytes.Equal(ca.Certificate.RawSubject, other.Certificate.RawSubject),
		"at most 825 days":        leaf.NotAfter.Sub(leaf.NotBefore) <= 825*day,
		"no CA":                   !leaf.IsCA,
		"invalid under other CAs": verify(issued, other.Certificate, "q1", today) != nil,
		"invalid for other names": verify(issued, ca.Certificate, "q2", today) != nil,
	} {
		if !met {
			t.Errorf("the certificate fails the requirement: %s", requirement)
		}
	}

	for _, name := range []string{"q1", "q1.example.com", "192.0.2.1", "2001:db8::1"} {
		for _, skew := range []time.Duration{-360 * day, 0, 360 * day} {
			if err := verify(issued, ca.Certificate, name, today.Add(skew)); err != nil {
				t.Errorf("a client of %s whose clock is off by %v: %v", name, skew, err)
			}
		}
	}
}

func TestRenewal(t *testing.T) {
	ca := must(Parse(generate(t)))
	renewer := NewRenewer(ca, []string{"q1"})
	previous := must(renewer.Certificate(time.Unix(0, 0))) // a boot without a clock

	for _, step := range []struct {
		what    string
		now     time.Time
		renewed bool
	}{
		{"the clock is set", today, true},
		{"an hour passes", today.Add(time.Hour), false},
		{"a day passes", today.Add(day), true},
		{"the clock jumps ahead", today.AddDate(50, 0, 0), true},
		{"the clock is corrected", today, true},
	} {
		current := must(renewer.Certificate(step.now))
		if renewed := current.Leaf.SerialNumber.Cmp(previous.Leaf.SerialNumber) != 0; renewed != step.renewed {
			t.Errorf("%s: renewed is %v, want %v", step.what, renewed, step.renewed)
		}
		if err := verify(current, ca.Certificate, "q1", step.now); err != nil {
			t.Errorf("%s: %v", step.what, err)
		}
		previous = current
	}
}

func encode(der []byte, key any) (certPEM, keyPEM []byte) {
	certPEM = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	return certPEM, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: must(x509.MarshalPKCS8PrivateKey(key))})
}

func TestParse(t *testing.T) {
	oldCert, _ := generate(t)
	cert, key := generate(t)
	ca := must(Parse(cert, key))

	for _, both := range [][]byte{slices.Concat(oldCert, cert), slices.Concat(cert, oldCert)} {
		if got := must(Parse(both, key)).Certificate; !got.Equal(ca.Certificate) {
			t.Errorf("of two CAs, Parse chose %s, want %s", got.Subject, ca.Certificate.Subject)
		}
	}

	issued := must(ca.issue([]string{"q1"}, today))
	leafCert, leafKey := encode(issued.Leaf.Raw, issued.PrivateKey)
	for want, files := range map[string][2][]byte{
		"does not match":           {oldCert, key},
		"found no PEM certificate": {key, cert},
		"is not a CA's":            {leafCert, leafKey},
	} {
		if _, err := Parse(files[0], files[1]); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got the error %v, want %q", err, want)
		}
	}
}

func TestIntermediateCA(t *testing.T) {
	template := func(name string) *x509.Certificate {
		return &x509.Certificate{Subject: pkix.Name{CommonName: name}, NotBefore: caNotBefore, NotAfter: caNotAfter, BasicConstraintsValid: true, IsCA: true}
	}
	rootKey := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	root := must(x509.ParseCertificate(must(x509.CreateCertificate(rand.Reader, template("root"), template("root"), rootKey.Public(), rootKey))))
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	ca := must(Parse(encode(must(x509.CreateCertificate(rand.Reader, template("queues"), root, key.Public(), rootKey)), key)))

	if err := verify(must(ca.issue([]string{"q1"}, today)), root, "q1", today); err != nil {
		t.Errorf("a client that trusts only the root: %v", err)
	}
}
