package database

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"encoding/json/v2"
	"fmt"
	"maps"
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

// mysqlChoices lists the options that select a mode by name: Prisma's, and that of Go's driver.
var mysqlChoices = map[string]map[string]string{
	"sslaccept": {"strict": verifyIdentity, "accept_invalid_certs": required},
	"tls": {
		"true": verifyIdentity, "1": verifyIdentity, "skip-verify": required, "preferred": preferred, "false": disabled, "0": disabled,
	},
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

	// Node's drivers verify the server if ssl is all that the URL says about TLS.
	sslAlone := true
	for name := range given {
		sslAlone = sslAlone && (name == "ssl" || !tlsOption.MatchString(name))
	}

	t := mysqlTLS{preferred, take("sslca", ""), take("sslcapath", ""), take("sslcert", ""), take("sslkey", "")}
	if t.ca+t.caPath+t.key == "" && lacksKey(t.cert) { // Prisma's sslcert is the CA
		t.ca, t.cert = t.cert, ""
	}
	if t.ca+t.caPath+t.cert+t.key+take("sslcipher", "") != "" { // Go selects the cipher itself
		t.mode = required
	}

	var chosen []string
	if strings.HasPrefix(given["ssl"], "{") {
		mode, err := parseMySQL2(take("ssl", ""))
		if err != nil {
			return t, err
		}
		chosen = append(chosen, mode)
	}
	for name, modes := range mysqlChoices {
		if value := take(name, ""); value != "" {
			mode, ok := modes[strings.ToLower(value)]
			if !ok {
				return t, invalid("expected one of %s for %s; see also ssl-mode and ssl-ca",
					strings.Join(slices.Sorted(maps.Keys(modes)), ", "), name)
			}
			chosen = append(chosen, mode)
		}
	}

	switched := disabled
	for _, option := range mysqlSwitches {
		if value := strings.ToLower(take(option.name, "false")); slices.Contains([]string{"true", "1", "yes", "on"}, value) {
			t.mode, switched = option.mode, option.mode
		} else if !slices.Contains([]string{"false", "0", "no", "off"}, value) {
			return t, invalid("expected true or false for %s; see also ssl-mode", option.name)
		}
	}
	switch {
	case len(chosen) > 0:
		switched = slices.MaxFunc(append(chosen, switched), compareStrength)
		t.mode = switched
	case t.mode == required && t.ca+t.caPath != "":
		t.mode = verifyCA
	case t.mode == required && sslAlone:
		t.mode = verifyIdentity
	}

	spelling := strings.ReplaceAll(strings.ToUpper(take("sslmode", t.mode)), "-", "_")
	if t.mode = mysqlModes[strings.TrimPrefix(spelling, "SSL_MODE_")]; t.mode == "" {
		return t, invalid("expected an ssl-mode among DISABLED, PREFERRED, REQUIRED, VERIFY_CA and VERIFY_IDENTITY")
	}
	if compareStrength(switched, t.mode) > 0 { // of two options, the stricter holds
		t.mode = switched
	}
	for name := range given {
		if tlsOption.MatchString(name) {
			return t, invalid("unknown TLS option %s; expected ssl-mode, ssl-ca, ssl-cert or ssl-key", name)
		}
	}
	return t, nil
}

func compareStrength(a, b string) int {
	return slices.Index(mysqlStrength, a) - slices.Index(mysqlStrength, b)
}

// parseMySQL2 returns the mode for the JSON object that Node's mysql2 takes as ssl.
func parseMySQL2(object string) (string, error) {
	options := struct {
		RejectUnauthorized *bool `json:"rejectUnauthorized"`
		VerifyIdentity     bool  `json:"verifyIdentity"`
	}{}
	if json.Unmarshal([]byte(object), &options, json.RejectUnknownMembers(true)) != nil {
		return "", invalid("expected only rejectUnauthorized and verifyIdentity in ssl; see also ssl-mode and ssl-ca")
	}

	if options.RejectUnauthorized == nil || *options.RejectUnauthorized || options.VerifyIdentity {
		return verifyIdentity, nil
	}
	return required, nil
}

// lacksKey reports whether the file can be read, and has no private key.
func lacksKey(file string) bool {
	pem, err := os.ReadFile(file)
	return err == nil && !bytes.Contains(pem, []byte("PRIVATE KEY"))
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
