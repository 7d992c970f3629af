package remote

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"sync/atomic"

	"qserver/cmd/qserver/cli"
	"qserver/internal/textfile"
)

// Authorities holds the CA certificates of -admin-ca, which verify the HTTP port of a master or slave. Its methods are
// safe for concurrent use.
type Authorities struct {
	File          string
	pool          atomic.Pointer[x509.CertPool]
	firstExpiring atomic.Pointer[x509.Certificate]
}

// OpenAuthorities loads the CA certificates in file. It returns nil and no error if file is "".
func OpenAuthorities(file string) (*Authorities, error) {
	if file == "" {
		return nil, nil
	}

	authorities := &Authorities{File: file}
	if err := authorities.Reload(); err != nil {
		err = fmt.Errorf("-admin-ca: %w", cli.ExplainUnreadable(err))
		return nil, cli.WithCode(cli.ExitConfig, err)
	}
	return authorities, nil
}

// Reload reads the file again. After an error, the previous certificates stay in use.
func (p *Authorities) Reload() error {
	pool, firstToExpire, err := ReadCertificates(p.File)
	if err != nil {
		return err
	}

	p.pool.Store(pool)
	p.firstExpiring.Store(firstToExpire)
	return nil
}

// Config returns the TLS configuration for a new connection, with the current CAs. If p is nil it returns nil, which
// means no TLS.
func (p *Authorities) Config() *tls.Config {
	if p == nil {
		return nil
	}
	return &tls.Config{RootCAs: p.pool.Load(), MinVersion: tls.VersionTLS12, NextProtos: []string{"http/1.1"}}
}

// FirstToExpire returns the loaded CA that expires first, or nil if the file is a system bundle: see ReadCertificates.
func (p *Authorities) FirstToExpire() *x509.Certificate { return p.firstExpiring.Load() }

// ReadAuthorities reads a PEM file of CA certificates.
func ReadAuthorities(file string) (*x509.CertPool, error) {
	pool, _, err := ReadCertificates(file)
	return pool, err
}

// maxOwnCAs is the number of certificates above which a file is assumed to be a system bundle.
const maxOwnCAs = 20

// ReadCertificates reads a file of CAs. first is the one that expires first, or nil for a system bundle, in which
// unused CAs expire all the time.
func ReadCertificates(file string) (pool *x509.CertPool, first *x509.Certificate, err error) {
	text, err := textfile.Read(file)
	if err != nil {
		return nil, nil, fmt.Errorf("certificate authority: %w", err)
	}

	pool = x509.NewCertPool()
	if !pool.AppendCertsFromPEM(text) {
		return nil, nil, fmt.Errorf("certificate authority %s: the file contains no PEM certificate", file)
	}

	isSystemBundle := bytes.Count(text, []byte("BEGIN CERTIFICATE")) > maxOwnCAs
	if isSystemBundle {
		return pool, nil, nil
	}

	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			continue // not a certificate
		}
		if first == nil || cert.NotAfter.Before(first.NotAfter) {
			first = cert
		}
	}
	return pool, first, nil
}

// minSecretLength is the minimum length of a secret in bytes.
const minSecretLength = 16

// ReadSecret reads the file of -repl-secret-file or -cluster-secret-file, and trims surrounding white space. flag is
// the flag's name, for errors. It returns nil if file is "". A byte order mark stays in the result: see
// textfile.Secret.
func ReadSecret(flag, file string) ([]byte, error) {
	if file == "" {
		return nil, nil
	}

	secret, err := textfile.ReadBytes(file, textfile.MaxSize)
	if err != nil {
		return nil, cli.UsageError("-%s: %w", flag, cli.ExplainUnreadable(err))
	}

	secret = bytes.TrimSpace(secret)
	if len(secret) < minSecretLength {
		return nil, cli.UsageError("-%s %s: the secret must have at least %d characters; "+
			"generate one with: head -c 32 /dev/urandom | base64", flag, file, minSecretLength)
	}
	return secret, nil
}
