package remote

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"slices"

	"qserver/internal/textfile"
)

// OwnCertificateVariable names the entry of NewServer's environ that holds the server's own -tls-cert or
// -tls-issuer-cert. The caller adds it if it has taken the address from that server's configuration file.
const OwnCertificateVariable = "QSERVER_OWN_CERTIFICATE"

// ownCertificate verifies a server whose certificate file is at hand. A command reaches that server at an address such
// as 127.0.0.1, which few certificates cover, so any name in the file counts too. The server need not present that very
// certificate: after a renewal, it uses the previous one until it is reloaded.
type ownCertificate struct {
	file  string
	chain []*x509.Certificate // the content of file
	host  string              // to which the command connects
	roots *x509.CertPool      // those of -admin-ca, and chain
}

// trustOwnCertificate makes config, the TLS configuration for address, trust the certificate file of the server on this
// machine. A command reaches that server at an address such as 127.0.0.1, which few certificates cover, so any name in
// the file is accepted too. If the file is unknown or unreadable, the usual verification remains.
func (r *Server) trustOwnCertificate(config *tls.Config, address string) {
	chain := readChain(r.ownCert)
	if len(chain) == 0 {
		return
	}

	host, _, _ := net.SplitHostPort(address)
	own := ownCertificate{file: r.ownCert, chain: chain, host: host, roots: config.RootCAs.Clone()}
	for _, cert := range chain {
		own.roots.AddCert(cert)
	}

	config.InsecureSkipVerify = true // VerifyConnection replaces the built-in verification
	config.VerifyConnection = func(state tls.ConnectionState) error {
		if err := own.verifyIssuer(state.PeerCertificates); err != nil {
			return err
		}
		return own.verifyName(state.PeerCertificates[0])
	}
}

// verifyIssuer checks that the chain that the server has presented leads to one of o.roots. If the local certificate
// is from a public CA, the system's CAs are trusted too.
func (o ownCertificate) verifyIssuer(presented []*x509.Certificate) error {
	err := verifyChain(presented, o.roots)
	if _, unknownIssuer := errors.AsType[x509.UnknownAuthorityError](err); !unknownIssuer {
		return err
	}

	// A public CA may sign each renewal with another intermediate. Passing nil selects the system's CAs.
	issuedByPublicCA := verifyChain(o.chain, nil) == nil
	if issuedByPublicCA {
		return verifyChain(presented, nil)
	}

	return fmt.Errorf("the server does not present the certificate in %s: "+
		"reload it if you have replaced that file, or name its CA in admin-ca", o.file)
}

// verifyName accepts the server's certificate if it is the one in the local certificate file, covers one of that
// certificate's names, or covers the host that was dialed. The file's names count because a local command dials an
// address such as 127.0.0.1, which few certificates cover.
func (o ownCertificate) verifyName(presented *x509.Certificate) error {
	own := o.chain[0]
	names := slices.Clone(own.DNSNames)
	for _, ip := range own.IPAddresses {
		names = append(names, ip.String())
	}

	// This also works for a name such as *.example.com, which matches the same wildcard in presented.
	covers := func(name string) bool { return presented.VerifyHostname(name) == nil }
	if presented.Equal(own) || slices.ContainsFunc(names, covers) {
		return nil
	}
	if o.isFromConstrainedIssuer(presented) {
		return nil
	}
	return presented.VerifyHostname(o.host)
}

// isFromConstrainedIssuer reports whether the local file is a -tls-issuer-cert with name constraints, and has signed
// the server's certificate. The constraints may forbid the loopback address, and the file does not tell the server's
// other names.
func (o ownCertificate) isFromConstrainedIssuer(presented *x509.Certificate) bool {
	// The file may also hold the issuers of the server's CA, which sign the certificates of unrelated hosts.
	isServersCA := func(ca *x509.Certificate) bool {
		isBelow := func(other *x509.Certificate) bool { return other != ca && other.CheckSignatureFrom(ca) == nil }
		return presented.CheckSignatureFrom(ca) == nil && !slices.ContainsFunc(o.chain, isBelow) &&
			isConstrained(ca, o.chain)
	}

	isLoopback := o.host == "localhost" || net.ParseIP(o.host).IsLoopback()
	return isLoopback && o.chain[0].IsCA && slices.ContainsFunc(o.chain, isServersCA)
}

// isConstrained reports whether ca, or one of its issuers in file, has name constraints.
func isConstrained(ca *x509.Certificate, file []*x509.Certificate) bool {
	domains := len(ca.PermittedDNSDomains) + len(ca.ExcludedDNSDomains)
	ranges := len(ca.PermittedIPRanges) + len(ca.ExcludedIPRanges)
	if domains+ranges > 0 {
		return true
	}

	others := slices.DeleteFunc(slices.Clone(file), ca.Equal)
	return slices.ContainsFunc(others, func(issuer *x509.Certificate) bool {
		return ca.CheckSignatureFrom(issuer) == nil && isConstrained(issuer, others)
	})
}

// verifyChain checks a server's certificate, apart from its names. If roots is nil, it uses the system's CAs.
func verifyChain(chain []*x509.Certificate, roots *x509.CertPool) error {
	intermediates := x509.NewCertPool()
	for _, cert := range chain[1:] {
		intermediates.AddCert(cert)
	}

	_, err := chain[0].Verify(x509.VerifyOptions{Roots: roots, Intermediates: intermediates})
	return err
}

// readChain returns the certificates in a PEM file, or nil if it cannot be read.
func readChain(file string) (chain []*x509.Certificate) {
	text, err := textfile.Read(file)
	if err != nil {
		return nil
	}

	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			continue // not a certificate
		}
		chain = append(chain, cert)
	}
	return chain
}
