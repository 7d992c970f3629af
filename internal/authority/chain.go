package authority

import (
	"bytes"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"
)

func isRoot(cert *x509.Certificate) bool { return bytes.Equal(cert.RawIssuer, cert.RawSubject) }

// buildChain returns cert, its issuer, the issuer of that and so on, as far as they are among the candidates. Where an
// issuer has several certificates, it takes the one that expires last.
func buildChain(cert *x509.Certificate, candidates []*x509.Certificate) []*x509.Certificate {
	chain := []*x509.Certificate{cert}
	for !isRoot(cert) {
		var issuers []*x509.Certificate
		for _, candidate := range candidates {
			if hasIssued(candidate, cert) && !slices.ContainsFunc(chain, candidate.Equal) {
				issuers = append(issuers, candidate)
			}
		}
		if len(issuers) == 0 {
			break
		}

		cert = slices.MaxFunc(issuers, compareExpiry)
		chain = append(chain, cert)
	}
	return chain
}

// hasIssued reports whether issuer has signed cert, whether or not it was allowed to.
func hasIssued(issuer, cert *x509.Certificate) bool {
	if !bytes.Equal(cert.RawIssuer, issuer.RawSubject) {
		return false
	}
	return issuer.CheckSignature(cert.SignatureAlgorithm, cert.RawTBSCertificate, cert.Signature) == nil
}

func compareExpiry(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }

// FirstToExpire returns the certificate that expires first among the CA and its issuers.
func (ca *CA) FirstToExpire() *x509.Certificate { return slices.MinFunc(ca.chain, compareExpiry) }

// CheckNames divides host names and IP addresses into those that the CA may certify, and those that its name
// constraints or its issuers' forbid. A client rejects a whole certificate for one forbidden name. The error says why
// clients would reject any certificate from this CA.
func (ca *CA) CheckNames(names []string, now time.Time) (permitted, forbidden []string, err error) {
	for _, cert := range ca.chain {
		if now.After(cert.NotAfter) {
			return nil, nil, fmt.Errorf("the CA %q expired at %s",
				cert.Subject, cert.NotAfter.UTC().Format(time.RFC3339))
		}
		if cert.KeyUsage != 0 && cert.KeyUsage&x509.KeyUsageCertSign == 0 {
			return nil, nil, fmt.Errorf("the CA %q may not sign certificates: its key usage lacks keyCertSign",
				cert.Subject)
		}

		// A machine that has booted without a clock must still start its server.
		if now.Before(cert.NotBefore) {
			now = cert.NotBefore
		}
	}

	if err := ca.tryIssue(nil, now); err != nil {
		return nil, nil, fmt.Errorf("clients would reject the certificates of the CA %q: %w",
			ca.Certificate.Subject, err)
	}

	for _, name := range names {
		err := ca.tryIssue([]string{name}, now)
		_, isRejected := errors.AsType[x509.CertificateInvalidError](err)
		switch {
		case err == nil:
			permitted = append(permitted, name)
		case isRejected:
			forbidden = append(forbidden, name)
		default:
			return nil, nil, fmt.Errorf("issue a certificate for %s: %w", name, err)
		}
	}
	return permitted, forbidden, nil
}

// tryIssue issues a certificate for the names, and verifies it as a client does that trusts the end of the chain.
func (ca *CA) tryIssue(names []string, now time.Time) error {
	issued, err := ca.issue(names, now)
	if err != nil {
		return err
	}

	options := x509.VerifyOptions{CurrentTime: now, Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool()}
	last := len(ca.chain) - 1
	options.Roots.AddCert(ca.chain[last])
	for _, intermediate := range ca.chain[:last] {
		options.Intermediates.AddCert(intermediate)
	}

	_, err = issued.Leaf.Verify(options)
	return err
}
