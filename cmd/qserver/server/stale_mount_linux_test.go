//go:build !portable

package server

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"qserver/cmd/qserver/config"
	"qserver/e2e/support/testdisk"
	"qserver/storage/datadir"
)

// mountedAlone is a set of credentials, each mounted as a single file, as by docker run -v.
type mountedAlone struct {
	t               *testing.T
	host, container string // directories
	files           map[string][]byte
}

func mountAlone(t *testing.T) *mountedAlone {
	host, _ := testdisk.Small(t, 1<<20)
	m := &mountedAlone{t: t, host: host, container: t.TempDir(), files: newIssuer(t)}
	m.files["users"] = onlyUser("ann")
	m.files["clients.pem"], m.files["peers.pem"] = m.files["ca.pem"], m.files["ca.pem"]

	for name := range m.files {
		m.replace(name)
		m.check(os.WriteFile(m.path(name), nil, 0o600))
		testdisk.Bind(t, filepath.Join(host, name), m.path(name))
	}
	return m
}

func (m *mountedAlone) path(name string) string { return filepath.Join(m.container, name) }

func (m *mountedAlone) check(err error) {
	m.t.Helper()
	if err != nil {
		m.t.Fatal(err)
	}
}

// replace renames a new file over the host's, as qserver passwd does.
func (m *mountedAlone) replace(name string) {
	m.check(datadir.WriteFile(filepath.Join(m.host, name), m.files[name]))
}

func (m *mountedAlone) newServer() *Server {
	cfg, err := config.Parse([]string{
		"-data", m.t.TempDir(), "-auth-file", m.path("users"), "-tls-cert", m.path("ca.pem"), "-tls-key", m.path("ca-key.pem"),
		"-tls-ca", m.path("clients.pem"), "-admin-ca", m.path("peers.pem"),
	}, nil)
	m.check(err)
	s, err := New(cfg, Options{})
	m.check(err)
	return s
}

func TestReplacedMountFailsTheReload(t *testing.T) {
	for _, name := range []string{"users", "ca.pem", "ca-key.pem", "clients.pem", "peers.pem"} {
		t.Run(name, func(t *testing.T) {
			m := mountAlone(t)
			running := m.newServer()
			m.check(running.Reload())

			m.replace(name)
			running.Reload()
			for when, s := range map[string]*Server{"reload": running, "start": m.newServer()} {
				if got := fmt.Sprint(s.publicReloadFailure()); !strings.Contains(got, m.path(name)) {
					t.Errorf("after a %s: got %s, want an error that names the file", when, got)
				}
			}
		})
	}
}

func TestAutoReloadOfMountedFile(t *testing.T) {
	m := mountAlone(t)
	synctest.Test(t, func(t *testing.T) {
		s := m.newServer()
		go s.watchCredentials(t.Context())

		m.check(os.WriteFile(filepath.Join(m.host, "users"), onlyUser("bob"), 0o600)) // in place
		wantAfterPolls(t, s, "bob", false)

		m.replace("users")
		wantAfterPolls(t, s, "bob", true)
	})
}

// A shell passes a here-document in this way.
func TestDeletedFileBehindADescriptorReloads(t *testing.T) {
	path := filepath.Join(t.TempDir(), "users")
	if err := os.WriteFile(path, onlyUser("ann"), 0o600); err != nil {
		t.Fatal(err)
	}
	file, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	os.Remove(path)

	if err := checkMount(fmt.Sprint("/proc/self/fd/", file.Fd())); err != nil {
		t.Error(err)
	}
}
