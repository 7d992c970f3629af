// Package authority is the private certificate authority (CA) with which a server issues its own TLS certificate.
//
// [Generate] creates a CA, and [Parse] loads one. A [Renewer] keeps a server's certificate current.
package authority

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// A new CA's validity is fixed, so that it does not depend on the clock of the machine that creates it.
var (
	caNotBefore = time.Date(2000, time.January, 1, 0, 0, 0, 0, time.UTC)
	caNotAfter  = time.Date(2200, time.January, 1, 0, 0, 0, 0, time.UTC)
)

// clockMargin is how long before and after its issue a server's certificate is valid. It allows for wrong clocks, and
// keeps the total below Apple's limit of 825 days. A shorter time would protect nothing, because anyone who can read
// the certificate's key from the server's memory finds the CA's key there too.
const clockMargin = 365 * 24 * time.Hour

// CA is a CA's certificate with its private key.
type CA struct {
	Certificate *x509.Certificate
	key         crypto.PrivateKey
	chain       []*x509.Certificate // Certificate, and then its issuers as far as its file has them
}

// Generate creates a CA with a random key. It can sign only the certificates of TLS servers.
func Generate() (certPEM, keyPEM []byte, err error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, nil, err
	}

	template := &x509.Certificate{
		// Clients look up a CA by its subject, so two CAs in one file need different ones.
		Subject:               pkix.Name{CommonName: "qserver CA " + rand.Text()[:8]},
		NotBefore:             caNotBefore,
		NotAfter:              caNotAfter,
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
		BasicConstraintsValid: true,
		IsCA:                  true,
		MaxPathLenZero:        true,
	}
	certDER, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, nil, err
	}

	certPEM = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certDER})
	keyPEM = pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER})
	return certPEM, keyPEM, nil
}

// Parse loads the CA whose key is in keyPEM. certsPEM may also contain its issuers, and other CAs, as it does while one
// is replaced. Of several certificates for one key, it takes the currently valid one that expires last. Call
// [CA.CheckUsable] to learn whether clients would accept the CA.
func Parse(certsPEM, keyPEM []byte) (*CA, error) {
	var ca *CA
	var all []*x509.Certificate
	lastErr := errors.New("found no PEM certificate")
	for block, rest := pem.Decode(certsPEM); block != nil; block, rest = pem.Decode(rest) {
		if block.Type != "CERTIFICATE" {
			continue
		}

		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			lastErr = err
			continue
		}
		all = append(all, cert)

		pair, err := tls.X509KeyPair(pem.EncodeToMemory(block), keyPEM)
		if err != nil {
			lastErr = err // the key may belong to a later certificate
			continue
		}
		if ca == nil || comparePreference(cert, ca.Certificate) > 0 {
			ca = &CA{Certificate: cert, key: pair.PrivateKey}
		}
	}

	if ca == nil {
		return nil, lastErr
	}
	if !ca.Certificate.IsCA {
		return nil, fmt.Errorf("the certificate %q is not a CA's", ca.Certificate.Subject)
	}

	ca.chain = buildChain(ca.Certificate, all)
	return ca, nil
}

// issue creates a server's key, and its certificate for these host names and IP addresses.
func (ca *CA) issue(names []string, now time.Time) (*tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}

	template := serverTemplate(names, now)
	der, err := x509.CreateCertificate(rand.Reader, template, ca.Certificate, key.Public(), ca.key)
	if err != nil {
		return nil, err
	}
	leaf, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, err
	}

	chain := [][]byte{der}
	for _, issuer := range ca.chain {
		// An expired cross-certificate would mislead a client that can do without it.
		if issuer != ca.Certificate && now.After(issuer.NotAfter) {
			break
		}
		if !isRoot(issuer) {
			chain = append(chain, issuer.Raw)
		}
	}

	return &tls.Certificate{Certificate: chain, PrivateKey: key, Leaf: leaf}, nil
}

// serverTemplate returns the contents of a server's certificate for these host names and IP addresses.
func serverTemplate(names []string, now time.Time) *x509.Certificate {
	template := &x509.Certificate{
		Subject:               pkix.Name{CommonName: "qserver node " + rand.Text()[:8]},
		NotBefore:             now.Add(-clockMargin),
		NotAfter:              now.Add(clockMargin),
		KeyUsage:              x509.KeyUsageDigitalSignature,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
		BasicConstraintsValid: true,
	}

	sorted := slices.Sorted(slices.Values(names))
	for _, name := range slices.Compact(sorted) {
		unbracketed := strings.Trim(name, "[]")
		if ip, err := netip.ParseAddr(unbracketed); err == nil {
			template.IPAddresses = append(template.IPAddresses, ip.AsSlice())
		} else {
			template.DNSNames = append(template.DNSNames, strings.TrimSuffix(name, "."))
		}
	}
	return template
}
