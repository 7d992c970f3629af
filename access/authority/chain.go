package authority

import (
	"bytes"
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"
)

func isRoot(cert *x509.Certificate) bool { return bytes.Equal(cert.RawIssuer, cert.RawSubject) }

// buildChain returns cert, its issuer, the issuer of that and so on, as far as they are among the candidates.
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

		cert = slices.MaxFunc(issuers, comparePreference)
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

// comparePreference orders two certificates for the same key. One that is valid now wins, and then the later expiry.
func comparePreference(a, b *x509.Certificate) int {
	now := time.Now()
	validity := func(cert *x509.Certificate) int {
		if now.Before(cert.NotBefore) || now.After(cert.NotAfter) {
			return 0
		}
		return 1
	}
	return cmp.Or(validity(a)-validity(b), compareExpiry(a, b))
}

// FirstToExpire returns the certificate that expires first among the CA and its issuers.
func (ca *CA) FirstToExpire() *x509.Certificate { return slices.MinFunc(ca.chain, compareExpiry) }

// CheckUsable returns an error if the CA's own certificate makes clients reject all that it issues.
func (ca *CA) CheckUsable(now time.Time) error { return checkIssuer(ca.Certificate, now) }

// CheckChain returns an error if clients may reject the certificates of a usable CA. Others may well accept them: they
// can trust the CA itself or a renewed root, or support an extension that Go does not.
func (ca *CA) CheckChain(now time.Time) error {
	var err error
	for _, cert := range ca.chain {
		err = cmp.Or(err, checkIssuer(cert, now), checkAnyPurpose(cert))
	}

	if err := cmp.Or(err, ca.tryIssue(nil, ca.chain, now)); err != nil {
		return fmt.Errorf("some clients may reject the server's certificate: %w", err)
	}
	return nil
}

// checkIssuer returns an error if cert has expired, or may not sign a server's certificate.
func checkIssuer(cert *x509.Certificate, now time.Time) error {
	limitsPurpose := len(cert.ExtKeyUsage)+len(cert.UnknownExtKeyUsage) > 0
	isForServers := slices.Contains(cert.ExtKeyUsage, x509.ExtKeyUsageServerAuth) ||
		slices.Contains(cert.ExtKeyUsage, x509.ExtKeyUsageAny)

	switch {
	case now.After(cert.NotAfter):
		return fmt.Errorf("the CA %q expired at %s", cert.Subject, cert.NotAfter.UTC().Format(time.RFC3339))
	case cert.KeyUsage != 0 && cert.KeyUsage&x509.KeyUsageCertSign == 0:
		return fmt.Errorf("the CA %q may not sign certificates: its key usage lacks keyCertSign", cert.Subject)
	case limitsPurpose && !isForServers:
		return fmt.Errorf("the CA %q is not for servers: its extended key usage lacks serverAuth", cert.Subject)
	}
	return nil
}

// checkAnyPurpose returns an error if cert is for servers only through anyExtendedKeyUsage. Go accepts such a CA, but
// OpenSSL rejects it at any level of the chain.
func checkAnyPurpose(cert *x509.Certificate) error {
	usages := cert.ExtKeyUsage
	if slices.Contains(usages, x509.ExtKeyUsageAny) && !slices.Contains(usages, x509.ExtKeyUsageServerAuth) {
		return fmt.Errorf("the CA %q needs serverAuth in its extended key usage: OpenSSL ignores anyExtendedKeyUsage",
			cert.Subject)
	}
	return nil
}

// SplitNames divides host names and IP addresses into those that the CA may certify, and those that its name
// constraints or its issuers' forbid. A client rejects a whole certificate for one forbidden name.
func (ca *CA) SplitNames(names []string, now time.Time) (permitted, forbidden []string) {
	// Only the part of the chain that passes without any name can show that a name is at fault.
	chain := ca.chain
	for len(chain) > 0 && ca.tryIssue(nil, chain, now) != nil {
		chain = chain[:len(chain)-1]
	}
	if len(chain) == 0 {
		return names, nil
	}

	for _, name := range names {
		err := ca.tryIssue([]string{name}, chain, now)
		if _, isRejected := errors.AsType[x509.CertificateInvalidError](err); isRejected {
			forbidden = append(forbidden, name)
		} else {
			permitted = append(permitted, name)
		}
	}
	return permitted, forbidden
}

// tryIssue issues a certificate for the names, and verifies it as a client does that trusts the end of chain.
func (ca *CA) tryIssue(names []string, chain []*x509.Certificate, now time.Time) error {
	// The machine may have booted without a clock.
	for _, cert := range chain {
		if now.Before(cert.NotBefore) {
			now = cert.NotBefore
		}
	}

	issued, err := ca.issue(names, now)
	if err != nil {
		return err
	}

	options := x509.VerifyOptions{CurrentTime: now, Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool()}
	last := len(chain) - 1
	options.Roots.AddCert(chain[last])
	for _, intermediate := range chain[:last] {
		options.Intermediates.AddCert(intermediate)
	}

	_, err = issued.Leaf.Verify(options)
	return err
}
