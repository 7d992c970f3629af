package database

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// The values of MySQL's ssl-mode.
const (
	disabled       = "DISABLED"
	preferred      = "PREFERRED"
	required       = "REQUIRED"
	verifyCA       = "VERIFY_CA"
	verifyIdentity = "VERIFY_IDENTITY"
)

var mysqlStrength = []string{disabled, preferred, required, verifyCA, verifyIdentity}

// mysqlSwitches lists the options that select a mode if they are true, from the weakest.
var mysqlSwitches = []struct{ name, mode string }{
	{"ssldisabled", disabled}, {"ssl", required}, {"sslverifycert", verifyCA},
	{"sslverify", verifyIdentity}, {"sslverifyidentity", verifyIdentity}, {"sslcheckhostname", verifyIdentity},
}

// mysqlModes maps each spelling of a mode to the mode.
var mysqlModes = map[string]string{
	disabled: disabled, preferred: preferred, required: required, verifyCA: verifyCA, verifyIdentity: verifyIdentity,
	"DISABLE": disabled, "PREFER": preferred, "REQUIRE": required, "VERIFY_FULL": verifyIdentity,
}

type mysqlTLS struct{ mode, ca, caPath, cert, key string }

// parseMySQLTLS accepts each framework's spelling of an option: ssl-ca, ssl_ca or sslca.
func parseMySQLTLS(options map[string]string) (mysqlTLS, error) {
	given := map[string]string{}
	for name, value := range options {
		given[strings.NewReplacer("-", "", "_", "").Replace(strings.ToLower(name))] = value
	}
	take := func(name, fallback string) string {
		value, ok := given[name]
		if !ok {
			return fallback
		}
		delete(given, name)
		return value
	}

	t := mysqlTLS{preferred, take("sslca", ""), take("sslcapath", ""), take("sslcert", ""), take("sslkey", "")}
	if t.ca+t.caPath+t.cert+t.key+take("sslcipher", "") != "" { // Go selects the cipher itself
		t.mode = required
	}
	switched := disabled
	for _, option := range mysqlSwitches {
		if value := strings.ToLower(take(option.name, "false")); slices.Contains([]string{"true", "1", "yes", "on"}, value) {
			t.mode, switched = option.mode, option.mode
		} else if !slices.Contains([]string{"false", "0", "no", "off"}, value) {
			return t, invalid("expected true or false for %s; see also ssl-mode", option.name)
		}
	}
	if t.mode == required && t.ca+t.caPath != "" {
		t.mode = verifyCA
	}

	spelling := strings.ReplaceAll(strings.ToUpper(take("sslmode", t.mode)), "-", "_")
	if t.mode = mysqlModes[strings.TrimPrefix(spelling, "SSL_MODE_")]; t.mode == "" {
		return t, invalid("expected an ssl-mode among DISABLED, PREFERRED, REQUIRED, VERIFY_CA and VERIFY_IDENTITY")
	}
	if slices.Index(mysqlStrength, switched) > slices.Index(mysqlStrength, t.mode) { // of two options, the stricter holds
		t.mode = switched
	}
	for name := range given {
		if tlsOption.MatchString(name) {
			return t, invalid("unknown TLS option %s; expected ssl-mode, ssl-ca, ssl-cert or ssl-key", name)
		}
	}
	return t, nil
}

// config returns nil if TLS is disabled.
func (t mysqlTLS) config(host string) (config *tls.Config, err error) {
	if t.mode == disabled {
		return nil, nil
	}

	config = &tls.Config{ServerName: host, InsecureSkipVerify: t.mode != verifyIdentity}
	if config.RootCAs, err = t.authorities(); err != nil {
		return nil, err
	}
	if t.mode == verifyCA && config.RootCAs == nil {
		config.InsecureSkipVerify = false // anyone can get a certificate from the system's authorities, so the name counts
	} else if t.mode == verifyCA {
		config.VerifyConnection = func(state tls.ConnectionState) error { return verifyChain(state.PeerCertificates, config.RootCAs) }
	}

	if t.cert != "" {
		// Each connection reads the files, which may have been renewed.
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			pair, err := tls.LoadX509KeyPair(t.cert, cmp.Or(t.key, t.cert))
			return &pair, err
		}
		if _, err := config.GetClientCertificate(nil); err != nil {
			return nil, fmt.Errorf("ssl-cert and ssl-key: %w", err)
		}
	}
	return config, nil
}

// authorities returns nil for those of the system.
func (t mysqlTLS) authorities() (*x509.CertPool, error) {
	if t.ca+t.caPath == "" {
		return nil, nil
	}

	pool := x509.NewCertPool()
	if t.ca != "" {
		pem, err := os.ReadFile(t.ca)
		if err != nil {
			return nil, fmt.Errorf("ssl-ca: %w", err)
		}
		pool.AppendCertsFromPEM(pem)
	}
	if t.caPath != "" {
		entries, err := os.ReadDir(t.caPath)
		if err != nil {
			return nil, fmt.Errorf("ssl-capath: %w", err)
		}
		for _, entry := range entries {
			pem, _ := os.ReadFile(filepath.Join(t.caPath, entry.Name())) // it may be a directory or a private key
			pool.AppendCertsFromPEM(pem)
		}
	}

	if pool.Equal(x509.NewCertPool()) {
		return nil, fmt.Errorf("%s has no certificate in PEM format", cmp.Or(t.ca, t.caPath))
	}
	return pool, nil
}

// verifyChain checks a server's certificate, but not its name.
func verifyChain(chain []*x509.Certificate, roots *x509.CertPool) error {
	options := x509.VerifyOptions{Roots: roots, Intermediates: x509.NewCertPool()}
	for _, certificate := range chain[1:] {
		options.Intermediates.AddCert(certificate)
	}
	if _, err := chain[0].Verify(options); err != nil {
		return &tls.CertificateVerificationError{UnverifiedCertificates: chain, Err: err}
	}
	return nil
}
