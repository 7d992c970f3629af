package authority

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
)

// threeLevels returns a root, and the CA two levels below it. change modifies the template of one level, where the root
// is level 0. The CA's file lists the root first, and has an unrelated CA too.
func threeLevels(t *testing.T, level int, change func(*x509.Certificate)) (root *x509.Certificate, ca *CA) {
	certsPEM, keyPEM := generate(t)

	var parent *x509.Certificate
	var parentKey *ecdsa.PrivateKey
	for i := range 3 {
		key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
		template := &x509.Certificate{
			Subject:   pkix.Name{CommonName: fmt.Sprint("level ", i)},
			NotBefore: caNotBefore, NotAfter: caNotAfter,
			BasicConstraintsValid: true, IsCA: true,
		}
		if i == level {
			change(template)
		}
		if i == 0 {
			parent, parentKey = template, key
		}

		der := must(x509.CreateCertificate(rand.Reader, template, parent, key.Public(), parentKey))
		parent, parentKey = must(x509.ParseCertificate(der)), key
		if i == 0 {
			root = parent
		}

		var certPEM []byte
		certPEM, keyPEM = encode(der, key)
		certsPEM = append(certsPEM, certPEM...)
	}
	return root, must(Parse(certsPEM, keyPEM))
}

func TestForbiddenNamesAreLeftOut(t *testing.T) {
	for level := range 3 {
		root, ca := threeLevels(t, level, func(cert *x509.Certificate) {
			cert.PermittedDNSDomains = []string{"example.com"}
			cert.ExcludedIPRanges = []*net.IPNet{{IP: net.IP{127, 0, 0, 0}, Mask: net.CIDRMask(8, 32)}}
		})

		permitted, _, err := ca.CheckNames([]string{"localhost", "q1.example.com", "127.0.0.1", "192.0.2.1"}, today)
		if want := []string{"q1.example.com", "192.0.2.1"}; !slices.Equal(permitted, want) {
			t.Fatalf("constraints at level %d permit %q (error: %v), want %q", level, permitted, err, want)
		}
		if err := verify(must(ca.issue(permitted, today)), root, "q1.example.com", today); err != nil {
			t.Errorf("with constraints at level %d, a client that trusts only the root: %v", level, err)
		}
	}
}

func TestUnusableCAIsRefused(t *testing.T) {
	for want, change := range map[string]func(*x509.Certificate){
		"expired at":        func(cert *x509.Certificate) { cert.NotAfter = today.Add(-day) },
		"lacks keyCertSign": func(cert *x509.Certificate) { cert.KeyUsage = x509.KeyUsageDigitalSignature },
		"would reject":      func(cert *x509.Certificate) { cert.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth} },
		"<nil>":             func(cert *x509.Certificate) { cert.NotBefore = today.Add(day) }, // the clock may be wrong
	} {
		for level := range 3 {
			_, ca := threeLevels(t, level, change)
			if _, _, err := ca.CheckNames([]string{"q1"}, today); !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("at level %d, got the error %v, want %q", level, err, want)
			}
		}
	}
}
