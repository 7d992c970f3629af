package server

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"qserver/access/authority"
	"qserver/cmd/qserver/config"
	"qserver/cmd/qserver/remote"
	"qserver/internal/textfile"
)

// certificates holds the certificate that the server presents: the one in -tls-cert, or one that it issues with the CA
// in -tls-issuer-cert. With -tls-ca, memcached clients must present one too, signed by a CA in that file. It can be
// reloaded while it is in use.
type certificates struct {
	settings  *config.Config
	endpoints []endpoint // an issued certificate covers their addresses
	current   atomic.Pointer[loadedCertificates]
	clientCAs atomic.Pointer[clientCAs] // nil without -tls-ca
}

// loadedCertificates is the result of reading the files once.
type loadedCertificates struct {
	config   *tls.Config       // of the memcached port
	leaf     *x509.Certificate // the server's certificate when it was loaded; renewals have the same names
	expiries []expiry
	defect   error // why clients may reject the certificates that the server issues, if there is a reason
}

// clientCAs is the content of -tls-ca.
type clientCAs struct {
	pool   *x509.CertPool
	expiry expiry
}

// openCertificates loads the server's certificate and the CAs of its clients. If both fail, it returns the first error.
func openCertificates(settings *config.Config, endpoints []endpoint) (*certificates, error) {
	certs := &certificates{settings: settings, endpoints: endpoints}

	certErr := certs.reload()
	clientCAErr := certs.reloadClientCAs()
	if certErr != nil {
		return certs, certErr
	}
	return certs, clientCAErr
}

// reload reads the server's TLS certificate and key again or, with -tls-issuer-cert, those of the CA from which it
// issues its own. After an error the old ones stay in use.
func (c *certificates) reload() error {
	if c.settings.TLSIssuerCert != "" {
		return c.reloadFrom("tls-issuer-cert", c.settings.TLSIssuerCert, c.settings.TLSIssuerKey, c.loadIssuer)
	}
	return c.reloadFrom("tls-cert", c.settings.TLSCert, c.settings.TLSKey, c.loadPair)
}

// reloadFrom reads a certificate and its key, parses them with load, and puts the result into use.
func (c *certificates) reloadFrom(
	flag, certFile, keyFile string,
	load func(cert, key []byte) (*loadedCertificates, error),
) error {
	loadError := func(err error) error {
		return fmt.Errorf("-%s: certificate %s with key %s: %w", flag, certFile, keyFile, err)
	}

	cert, certErr := textfile.Read(certFile)
	key, keyErr := textfile.Read(keyFile)
	if err := cmp.Or(certErr, keyErr); err != nil {
		return loadError(err)
	}

	loaded, err := load(cert, key)
	if err != nil {
		return loadError(err)
	}

	c.current.Store(loaded)
	return nil
}

// reloadClientCAs reads -tls-ca again, if it is set. It is separate from reload, so that an unreadable key cannot
// prevent the removal of a CA.
func (c *certificates) reloadClientCAs() error {
	file := c.settings.TLSCA
	if file == "" {
		return nil
	}

	pool, firstToExpire, err := remote.ReadCertificates(file)
	if err != nil {
		return fmt.Errorf("-tls-ca: %w", err)
	}

	c.clientCAs.Store(&clientCAs{
		pool:   pool,
		expiry: expiry{flag: "tls-ca", file: file, Certificate: firstToExpire},
	})
	return nil
}

// loadPair parses the PEM content of -tls-cert and -tls-key. The result has a TLS configuration that presents this
// chain, and the certificate whose expiry the server must warn of.
func (c *certificates) loadPair(cert, key []byte) (*loadedCertificates, error) {
	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		return nil, err
	}

	getCertificate := func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return &pair, nil }
	return &loadedCertificates{
		config:   &tls.Config{GetCertificate: getCertificate, MinVersion: tls.VersionTLS12},
		leaf:     pair.Leaf,
		expiries: []expiry{{flag: "tls-cert", file: c.settings.TLSCert, Certificate: firstToExpire(&pair)}},
	}, nil
}

// firstToExpire returns the certificate in pair's chain that expires first. The chain is valid only until then.
func firstToExpire(pair *tls.Certificate) *x509.Certificate {
	first := pair.Leaf
	issuers := pair.Certificate[1:] // the chain begins with the leaf

	for _, der := range issuers {
		issuer, err := x509.ParseCertificate(der)
		if err != nil {
			continue
		}

		if issuer.NotAfter.Before(first.NotAfter) {
			first = issuer
		}
	}

	return first
}

// loadIssuer loads the content of -tls-issuer-cert and -tls-issuer-key, and issues a certificate. Only the CA and its
// issuers can expire, because the certificate is renewed.
func (c *certificates) loadIssuer(cert, key []byte) (*loadedCertificates, error) {
	ca, err := authority.Parse(cert, key)
	if err != nil {
		return nil, err
	}

	now := time.Now()
	names, forbidden := ca.SplitNames(c.namesToIssue(), now)
	unusable := ca.CheckUsable(now)
	if len(names) == 0 {
		names = forbidden
		unusable = fmt.Errorf("the CA's name constraints forbid %s: add a name that they permit to -admin-hosts",
			strings.Join(forbidden, ", "))
	}

	// A restart must not stop the jobs on a memcached port without TLS. A reload has the previous CA to fall back on.
	mustStart := c.current.Load() == nil && !c.settings.ListenTLS()
	if unusable != nil && !mustStart {
		return nil, unusable
	}

	renewer := authority.NewRenewer(ca, names)
	issued, err := renewer.Certificate(now)
	if err != nil {
		return nil, err
	}

	getCertificate := func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return renewer.Certificate(time.Now()) }
	return &loadedCertificates{
		config:   &tls.Config{GetCertificate: getCertificate, MinVersion: tls.VersionTLS12},
		leaf:     issued.Leaf,
		expiries: []expiry{{flag: "tls-issuer-cert", file: c.settings.TLSIssuerCert, Certificate: ca.FirstToExpire()}},
		defect:   cmp.Or(unusable, ca.CheckChain(now)),
	}, nil
}

// namesToIssue lists the host names and IP addresses by which clients may reach this server.
func (c *certificates) namesToIssue() []string {
	names := append([]string{"localhost", "127.0.0.1", "::1"}, c.settings.AdminHosts...)
	for _, endpoint := range c.endpoints {
		names = append(names, hostsOf(endpoint)...)
	}

	if clusterHost, _, err := net.SplitHostPort(c.settings.ClusterListen); err == nil {
		names = append(names, clusterHost)
	}

	// No client uses an empty name, or a wildcard address such as 0.0.0.0.
	return slices.DeleteFunc(names, func(name string) bool {
		return name == "" || net.ParseIP(name).IsUnspecified()
	})
}

// config returns the TLS configuration of the memcached port. New connections use the files as last reloaded.
func (c *certificates) config() *tls.Config {
	return &tls.Config{
		MinVersion:         tls.VersionTLS12,
		GetConfigForClient: c.configForClient,
	}
}

// configForClient returns the TLS configuration for a new memcached connection. With -tls-ca, it requires a client
// certificate.
func (c *certificates) configForClient(*tls.ClientHelloInfo) (*tls.Config, error) {
	config := c.current.Load().config
	clientCAs := c.clientCAs.Load()
	if clientCAs == nil {
		return config, nil
	}

	config = config.Clone()
	config.ClientCAs = clientCAs.pool
	config.ClientAuth = tls.RequireAndVerifyClientCert
	config.SessionTicketsDisabled = true // every connection must present its certificate
	return config, nil
}

// adminConfig returns the TLS configuration of the HTTP port, whose clients need no certificate.
func (c *certificates) adminConfig() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS12,
		NextProtos: []string{"http/1.1"}, // slaves upgrade their connections, and HTTP/2 has no upgrade
		GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
			return c.current.Load().config.GetCertificate(hello)
		},
	}
}

// covers reports whether the server's certificate is valid for a host name or IP address.
func (c *certificates) covers(host string) bool { return c.leaf().VerifyHostname(host) == nil }

// leaf returns the server's certificate as of the last reload.
func (c *certificates) leaf() *x509.Certificate { return c.current.Load().leaf }
