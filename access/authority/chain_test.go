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

		permitted, _ := ca.SplitNames([]string{"localhost", "q1.example.com", "127.0.0.1", "192.0.2.1"}, today)
		if want := []string{"q1.example.com", "192.0.2.1"}; !slices.Equal(permitted, want) {
			t.Fatalf("constraints at level %d permit %q, want %q", level, permitted, want)
		}
		if err := verify(must(ca.issue(permitted, today)), root, "q1.example.com", today); err != nil {
			t.Errorf("with constraints at level %d, a client that trusts only the root: %v", level, err)
		}
	}
}

// Only a defect of the CA's own certificate is certain to affect clients, because they may trust the CA directly.
func TestDefectsOfTheChain(t *testing.T) {
	for _, tt := range []struct {
		want       string
		isUnusable bool // if the CA itself has the defect
		change     func(*x509.Certificate)
	}{
		{"expired at", true, func(cert *x509.Certificate) { cert.NotAfter = today.Add(-day) }},
		{"lacks keyCertSign", true, func(cert *x509.Certificate) { cert.KeyUsage = x509.KeyUsageDigitalSignature }},
		{"lacks serverAuth", true, func(cert *x509.Certificate) {
			cert.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
		}},
		{"OpenSSL", false, func(cert *x509.Certificate) { cert.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageAny} }},
		{"<nil>", false, func(cert *x509.Certificate) {
			cert.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageAny, x509.ExtKeyUsageServerAuth}
		}},
		{"unhandled critical extension", false, func(cert *x509.Certificate) {
			cert.ExtraExtensions = []pkix.Extension{{Id: []int{1, 2, 3}, Critical: true}}
		}},
		{"<nil>", false, func(cert *x509.Certificate) { cert.NotBefore = today.Add(day) }}, // the clock may be wrong
	} {
		for level := range 3 {
			_, ca := threeLevels(t, level, tt.change)

			if err, want := ca.CheckUsable(today), tt.isUnusable && level == 2; (err != nil) != want {
				t.Errorf("%s at level %d: CheckUsable gives %v, want an error: %v", tt.want, level, err, want)
			}
			if err := ca.CheckChain(today); !strings.Contains(fmt.Sprint(err), tt.want) {
				t.Errorf("at level %d, CheckChain gives %v, want %q", level, err, tt.want)
			}
			if _, forbidden := ca.SplitNames([]string{"q1"}, today); len(forbidden) > 0 {
				t.Errorf("%s at level %d forbids %q, want no name", tt.want, level, forbidden)
			}
		}
	}
}

func TestExpiredIssuerIsNotSent(t *testing.T) {
	_, ca := threeLevels(t, 1, func(cert *x509.Certificate) { cert.NotAfter = today.Add(-day) })
	if got := len(must(ca.issue(nil, today)).Certificate); got != 2 {
		t.Errorf("the chain has %d certificates, want the server's and the CA's", got)
	}
}

func TestRenewalThatIsNotValidYetIsPassedOver(t *testing.T) {
	certsPEM, keyPEM := generate(t)
	current := must(Parse(certsPEM, keyPEM))

	renewal := *current.Certificate
	renewal.NotBefore, renewal.NotAfter = caNotAfter.Add(-day), caNotAfter.Add(day)
	der := must(x509.CreateCertificate(rand.Reader, &renewal, &renewal, renewal.PublicKey, current.key))
	renewalPEM, _ := encode(der, current.key)

	for _, file := range [][]byte{slices.Concat(certsPEM, renewalPEM), slices.Concat(renewalPEM, certsPEM)} {
		if got := must(Parse(file, keyPEM)).Certificate; !got.Equal(current.Certificate) {
			t.Errorf("got the certificate that is valid from %v, want the current one", got.NotBefore)
		}
	}
}
