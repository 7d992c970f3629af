package remote

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"testing"
)

func TestConstrainedIssuerVouchesOnlyForItsOwnCertificates(t *testing.T) {
	keys := make(map[*x509.Certificate]ed25519.PrivateKey)
	sign := func(template, issuer *x509.Certificate) *x509.Certificate {
		public, key, _ := ed25519.GenerateKey(nil)
		keys[template] = key
		if issuer == nil {
			issuer = template
		}

		template.BasicConstraintsValid = true
		der, err := x509.CreateCertificate(rand.Reader, template, issuer, public, keys[issuer])
		if err != nil {
			t.Fatal(err)
		}
		cert, err := x509.ParseCertificate(der)
		if err != nil {
			t.Fatal(err)
		}
		keys[cert] = key
		return cert
	}
	root := sign(&x509.Certificate{IsCA: true}, nil)
	issuer := sign(&x509.Certificate{IsCA: true, PermittedDNSDomains: []string{"q.test"}}, root)
	nextRoot := sign(&x509.Certificate{IsCA: true}, nil)
	own := ownCertificate{chain: []*x509.Certificate{issuer, root, nextRoot}, host: "127.0.0.1"}

	if err := own.verifyName(sign(&x509.Certificate{DNSNames: []string{"q1.q.test"}}, issuer)); err != nil {
		t.Errorf("the server's certificate was refused: %v", err)
	}
	if own.verifyName(sign(&x509.Certificate{DNSNames: []string{"wiki.test"}}, root)) == nil {
		t.Error("the root's certificate for another host was accepted")
	}
	if own.verifyName(sign(&x509.Certificate{DNSNames: []string{"wiki.test"}}, nextRoot)) == nil {
		t.Error("an unrelated root's certificate for another host was accepted")
	}
}
