package server_test

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"qserver/access"
	"qserver/cmd/qserver/server"
	"qserver/cmd/qserver/servertest"
	"qserver/e2e/support/harness"
	"qserver/replication"
)

// certifiedFiles holds what a server with a certificate, a user and a secret needs, and the same for its clients.
type certifiedFiles struct {
	certificate, users, secret []string // flags
	token                      string   // of the user ann
	trust                      *tls.Config
}

const sharedSecret = "the secret of both servers"

func newCertifiedFiles(t *testing.T) certifiedFiles {
	dir := t.TempDir()
	ca := harness.NewAuthority(t, dir, "ca")
	cert, key := ca.Issue(t, dir, "server", 2)
	roots := x509.NewCertPool()
	roots.AddCert(ca.Cert)

	token, hash := access.NewToken()
	users, secret := filepath.Join(dir, "users"), filepath.Join(dir, "secret")
	must(t, os.WriteFile(users, []byte("ann:"+hash+"\n"), 0o600))
	must(t, os.WriteFile(secret, []byte(sharedSecret), 0o600))

	return certifiedFiles{
		certificate: []string{"-tls-cert", cert, "-tls-key", key},
		users:       []string{"-auth-file", users},
		secret:      []string{"-repl-secret-file", secret},
		token:       token,
		trust:       &tls.Config{RootCAs: roots},
	}
}

// startRemote starts a server that takes its HTTP clients for other machines, and returns its HTTP address.
func startRemote(t *testing.T, flagGroups ...[]string) string {
	flags := []string{"-drain", "0s"}
	for _, group := range flagGroups {
		flags = append(flags, group...)
	}

	ready, exited := make(chan struct{}), make(chan struct{})
	s := newServer(t, server.Options{OnReady: func(*server.Server) { close(ready) }}, flags...)
	s.TreatClientsAsRemote()
	go func() {
		defer close(exited)
		if err := s.Run(t.Context()); err != nil {
			t.Error(err)
		}
	}()
	t.Cleanup(func() { <-exited })

	select {
	case <-ready:
	case <-exited:
		t.FailNow()
	}
	return s.AdminAddr()
}

func TestWhoMustUseTLSOnTheHTTPPort(t *testing.T) {
	t.Parallel()
	files := newCertifiedFiles(t)
	remote := startRemote(t, files.certificate, files.users, files.secret)
	local := servertest.Start(t, append(files.certificate, files.users...)...).AdminAddr()
	optedOut := startRemote(t, files.certificate, files.users, []string{"-tls-ports", "listen"})
	noUsers := startRemote(t, files.certificate)

	const queues = "/api/v1/queues"
	login := "Bearer " + files.token
	for _, tt := range []struct {
		name, path string
		client     replication.Client
		want       error
	}{
		{"plaintext", queues, replication.Client{Address: remote, Login: login}, replication.ErrNeedsTLS},
		{"login page", "/login", replication.Client{Address: remote}, replication.ErrNeedsTLS},
		{"TLS", queues, replication.Client{Address: remote, Login: login, TLS: files.trust}, nil},
		{"secret", queues, replication.Client{Address: remote, Secret: []byte(sharedSecret)}, nil},
		{"secret and TLS", queues, replication.Client{Address: remote, Secret: []byte(sharedSecret), TLS: files.trust}, nil},
		{"liveness probe", "/healthz", replication.Client{Address: remote}, nil},
		{"readiness probe", "/readyz?for=workers", replication.Client{Address: remote}, nil},
		{"local plaintext", queues, replication.Client{Address: local, Login: login}, nil},
		{"local TLS", queues, replication.Client{Address: local, Login: login, TLS: files.trust}, nil},
		{"-tls-ports listen", queues, replication.Client{Address: optedOut, Login: login}, nil},
		{"no users", queues, replication.Client{Address: noUsers}, nil},
	} {
		status, body, err := tt.client.Ask(t.Context(), http.MethodGet, tt.path, nil, 1<<10)
		if !errors.Is(err, tt.want) || (err == nil && status != http.StatusOK) {
			t.Errorf("%s: got %d %s, error %v; want error %v", tt.name, status, body, err, tt.want)
		}
	}

	stranger := replication.Client{Address: remote, Secret: []byte("the secret of another server")}
	_, _, err := stranger.Ask(t.Context(), http.MethodGet, queues, nil, 1<<10)
	if !strings.Contains(harness.ErrText(err), "the secrets do not match") {
		t.Errorf("another secret: got %v, want an error that names the cause", err)
	}
}

func TestSessionOverOptionalTLSIsSecure(t *testing.T) {
	t.Parallel()
	files := newCertifiedFiles(t)
	address := startRemote(t, files.certificate, files.users)
	client := http.Client{
		Transport:     &http.Transport{TLSClientConfig: files.trust, DisableKeepAlives: true},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}

	response, err := client.PostForm("https://"+address+"/login", url.Values{"user": {"ann"}, "password": {files.token}})
	must(t, err)
	defer response.Body.Close()
	_, err = io.ReadAll(response.Body)
	must(t, err)
	if cookies := response.Cookies(); len(cookies) != 1 || !cookies[0].Secure {
		t.Errorf("got the cookies %v, want one that is Secure", cookies)
	}
}
