package main

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"qserver/bench/client"
)

// loginUser is the only user of a server with TLS. Redis gives this name to the user of its requirepass.
const loginUser = "default"

// credentials are the certificate and the login of a server with TLS. The nodes of a cluster share them.
type credentials struct {
	certFile, keyFile, authFile string
	password                    string
	tls                         *tls.Config // trusts only the certificate
}

// newCredentials creates the files that the server needs for TLS and a login.
func (t target) newCredentials(ctx context.Context, e *env) (*credentials, error) {
	dir, err := os.MkdirTemp(e.dir, "credentials-")
	if err != nil {
		return nil, err
	}

	creds := &credentials{
		certFile: filepath.Join(dir, "cert.pem"),
		keyFile:  filepath.Join(dir, "key.pem"),
		authFile: filepath.Join(dir, "users"),
	}
	if err := creds.issueCertificate(); err != nil {
		return nil, err
	}

	if t.isRedis() {
		creds.password = rand.Text() // Redis gets it on the command line.
		return creds, nil
	}

	if creds.password, err = e.createLoginToken(ctx, creds.authFile); err != nil {
		return nil, err
	}
	return creds, nil
}

// createLoginToken adds loginUser to qserver's file of users, and returns the user's token.
func (e *env) createLoginToken(ctx context.Context, authFile string) (string, error) {
	binary, err := e.qserver(ctx)
	if err != nil {
		return "", err
	}

	token, err := exec.CommandContext(ctx, binary, "passwd", "-token", authFile, loginUser).Output()
	if err != nil {
		return "", fmt.Errorf("qserver passwd: %w", err)
	}
	return strings.TrimSpace(string(token)), nil
}

// issueCertificate writes a self-signed certificate for 127.0.0.1 and its key, and sets c.tls.
func (c *credentials) issueCertificate() error {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return err
	}

	template := &x509.Certificate{
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		NotBefore:   time.Now().Add(-time.Hour),
		NotAfter:    time.Now().AddDate(1, 0, 0),
	}
	certDER, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return err
	}

	certPEM := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certDER})
	keyPEM := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER})
	c.tls = &tls.Config{RootCAs: x509.NewCertPool()}
	c.tls.RootCAs.AppendCertsFromPEM(certPEM)

	if err := os.WriteFile(c.certFile, certPEM, 0o600); err != nil {
		return err
	}
	return os.WriteFile(c.keyFile, keyPEM, 0o600)
}

// secureFlags returns the flags that make the server require TLS and a login; nil for a plaintext server.
func (s *server) secureFlags() []string {
	creds := s.credentials
	if creds == nil {
		return nil
	}

	if s.isQserver {
		return []string{"-tls-cert", creds.certFile, "-tls-key", creds.keyFile, "-auth-file", creds.authFile}
	}

	// The server is Redis or Valkey.
	_, port, _ := net.SplitHostPort(s.addr)
	return []string{
		"--port", "0", // turns off the plaintext port
		"--tls-port", port,
		"--tls-cert-file", creds.certFile,
		"--tls-key-file", creds.keyFile,
		"--tls-auth-clients", "no",
		"--requirepass", creds.password,
	}
}

// dialSecure connects over TLS and logs in.
func (s *server) dialSecure(ctx context.Context) (client.Conn, error) {
	return client.DialTLS(ctx, s.protocol, s.clientAddr(), s.credentials.tls, loginUser, s.credentials.password)
}

// adminURL returns the URL of a path on the HTTP port, with the login if there is one. That port never uses TLS.
func (s *server) adminURL(path string) string {
	if s.credentials == nil {
		return "http://" + s.admin + path
	}
	return "http://" + loginUser + ":" + s.credentials.password + "@" + s.admin + path
}
