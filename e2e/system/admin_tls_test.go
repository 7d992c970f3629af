//go:build e2e

package system

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/e2e/support/harness"
	"qserver/replication"
)

// secured is what both servers of a pair over TLS are started with, and what others ask them by.
type secured struct {
	authority *harness.Authority
	dir       string
	args      []string
}

func newSecured(t *testing.T, ports string) *secured {
	t.Helper()
	s := &secured{dir: t.TempDir()}
	s.authority = harness.NewAuthority(t, s.dir, "ca")
	cert, key := s.authority.Issue(t, s.dir, "server", 1)
	secret := filepath.Join(s.dir, "secret")
	if err := os.WriteFile(secret, []byte("0123456789abcdef0123456789abcdef\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	s.args = []string{"-tls-cert", cert, "-tls-key", key, "-tls-ports", ports, "-admin-ca", s.authority.File, "-repl-secret-file", secret, "-drain", "0s"}
	return s
}

// ask reads /api/v1/replication over TLS.
func (s *secured) ask(t *testing.T, admin string) (a replicationAnswer, err error) {
	t.Helper()
	ca, err := remote.OpenAuthorities(s.authority.File)
	if err != nil {
		t.Fatal(err)
	}
	return a, remote.Ask(t.Context(), replication.Client{Address: admin, TLS: ca.Config()}, http.MethodGet, "/api/v1/replication", nil, &a)
}

func (s *secured) follows(t *testing.T, slave, master string) (lsn uint64) {
	t.Helper()
	return awaitFollowing(t, func(admin string) (replicationAnswer, error) { return s.ask(t, admin) }, slave, master)
}

// TestAdminTLS: replication and every command over an HTTP port that speaks TLS, while the memcached port does not.
func TestAdminTLS(t *testing.T) {
	t.Parallel()
	s := newSecured(t, "admin")
	masterAdmin, slaveAdmin := harness.FreeAddress(t), harness.FreeAddress(t)
	master := harness.StartNode(t, append([]string{"-sid", "1", "-admin", masterAdmin}, s.args...)...)
	slave := harness.StartNode(t, append([]string{"-sid", "2", "-admin", slaveAdmin, "-mhost", "127.0.0.1", "-mport", harness.PortOf(masterAdmin)}, s.args...)...)
	enqueueRange(t, master.Addr, "jobs", 1, 100)
	s.follows(t, slaveAdmin, masterAdmin)
	secret := []string{"-repl-secret-file", filepath.Join(s.dir, "secret"), "-admin-ca", s.authority.File}
	command := func(name, admin string, more ...string) []string {
		return append(append([]string{name, "-admin", admin}, secret...), more...)
	}

	if out := harness.MustRun(t, "status", "-admin", masterAdmin, "-admin-ca", s.authority.File); !strings.Contains(out, "1 queue\n") {
		t.Errorf("status printed %q", out)
	}
	other := harness.NewAuthority(t, s.dir, "other")
	plainAdmin := harness.FreeAddress(t)
	harness.StartNode(t, "-admin", plainAdmin)
	for _, tt := range []struct {
		name, want string
		args       []string
	}{
		{"plain to TLS", "it requires TLS: pass -admin-ca FILE", []string{"status", "-admin", masterAdmin}},
		{"another authority", "not signed by a CA in -admin-ca", []string{"status", "-admin", masterAdmin, "-admin-ca", other.File}},
		{"TLS to plain", "does not use TLS: start that server with -tls-ports", []string{"promote", "-admin", plainAdmin, "-admin-ca", s.authority.File}},
		{"plain promotion", "it requires TLS: pass -admin-ca FILE", []string{"promote", "-admin", slaveAdmin}},
	} {
		if _, err := harness.Run(t, tt.args...); err == nil || !strings.Contains(err.Error(), tt.want) || cli.ExitCode(err) != cli.ExitUnavailable {
			t.Errorf("%s: got %v (exit code %d), want %q", tt.name, err, cli.ExitCode(err), tt.want)
		}
	}
	if _, err := harness.Run(t, "status", "-admin", masterAdmin, "-admin-ca", filepath.Join(s.dir, "secret")); cli.ExitCode(err) != cli.ExitConfig {
		t.Errorf("a file without certificates: %v, exit code %d", err, cli.ExitCode(err))
	}

	// A planned switch-over there and back, and a failover.
	harness.MustRun(t, command("follow", masterAdmin, slaveAdmin)...)
	s.follows(t, masterAdmin, slaveAdmin)
	harness.MustRun(t, command("follow", slaveAdmin, masterAdmin)...)
	s.follows(t, slaveAdmin, masterAdmin)
	enqueueRange(t, master.Addr, "jobs", 101, 120)
	killReplicated(t, master, func() uint64 { return s.follows(t, slaveAdmin, masterAdmin) })
	if out := harness.MustRun(t, command("promote", slaveAdmin, "-force")...); !strings.Contains(out, "is the master from record") {
		t.Errorf("promote printed %q", out)
	}
	if out := harness.MustRun(t, "rejoin", "-admin-ca", s.authority.File, master.Dir, slaveAdmin); !strings.Contains(out, "has no divergent records") {
		t.Errorf("rejoin printed %q", out)
	}
	master.Args = append(master.Args, "-mhost", "127.0.0.1", "-mport", harness.PortOf(slaveAdmin))
	master.Start()
	s.follows(t, masterAdmin, slaveAdmin)
	wantRange(t, drainQueue(t, slave.Addr, "jobs"), 1, 120)
}

// TestAdminTLSReload: a new certificate of another authority is taken at SIGHUP by both, and what a slave trusts as well.
func TestAdminTLSReload(t *testing.T) {
	t.Parallel()
	s := newSecured(t, "both")
	masterAdmin, slaveAdmin := harness.FreeAddress(t), harness.FreeAddress(t)
	args := func(sid string) []string { return append([]string{"-sid", sid}, s.args...) }
	master := harness.StartNode(t, append(args("1"), "-admin", masterAdmin)...)
	slave := harness.StartNode(t, append(args("2"), "-admin", slaveAdmin, "-mhost", "127.0.0.1", "-mport", harness.PortOf(masterAdmin))...)
	s.follows(t, slaveAdmin, masterAdmin)
	c, err := harness.Dial(master.Addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	fmt.Fprint(c, "version\r\n")
	if got, _ := c.Line(); !strings.Contains(got, "TLS only") {
		t.Errorf("the memcached port answers %q without TLS", got)
	}

	// The master gets a certificate that its slave does not trust.
	trusts := s.authority.File
	s.authority = harness.NewAuthority(t, s.dir, "new")
	s.authority.Issue(t, s.dir, "server", 7)
	hangUp(t, master, "certificate reloaded")
	s.await(t, masterAdmin, func(a *replicationAnswer) bool { return a.Master == nil })
	slave.Kill() // it has to connect again
	slave.Start()
	s.awaitError(t, slaveAdmin, "not signed by a CA in -admin-ca")

	// The slave's file gets the new authority.
	b, err := os.ReadFile(s.authority.File)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(trusts, b, 0o600); err != nil {
		t.Fatal(err)
	}
	hangUp(t, slave, "-admin-ca reloaded")
	s.follows(t, slaveAdmin, masterAdmin)

	// One that does not hold changes nothing.
	if err := os.WriteFile(trusts, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	hangUp(t, slave, "cannot reload -admin-ca")
	s.follows(t, slaveAdmin, masterAdmin)
}

// hangUp sends SIGHUP and waits until the log says what it led to.
func hangUp(t *testing.T, n *harness.Process, want string) {
	t.Helper()
	before := strings.Count(n.Output(), want)
	if err := n.Cmd.Process.Signal(syscall.SIGHUP); err != nil {
		t.Fatal(err)
	}
	harness.Eventually(t, "the log line "+want, func() bool { return strings.Count(n.Output(), want) > before })
}

func (s *secured) await(t *testing.T, admin string, fn func(*replicationAnswer) bool) {
	t.Helper()
	harness.Await(t, "the state of "+admin, func() error {
		if a, err := s.ask(t, admin); err != nil || !fn(&a) {
			return fmt.Errorf("it answers %+v, %v", a, err)
		}
		return nil
	})
}

func (s *secured) awaitError(t *testing.T, admin, want string) {
	t.Helper()
	s.await(t, admin, func(a *replicationAnswer) bool { return a.Master != nil && strings.Contains(a.Master.Error, want) })
}

// TestTLSPorts: which settings don't go together.
func TestTLSPorts(t *testing.T) {
	for _, tt := range []struct{ args, want string }{
		{"-tls-ports both", "without -tls-cert"},
		{"-tls-ports admin -tls-cert c -tls-key k -tls-ca a", "-tls-ca with -tls-ports admin"},
	} {
		_, err := harness.Run(t, strings.Fields(tt.args)...)
		if err == nil || !strings.Contains(err.Error(), tt.want) || cli.ExitCode(err) != cli.ExitUsage {
			t.Errorf("%s: got %v, want %q", tt.args, err, tt.want)
		}
	}
}
