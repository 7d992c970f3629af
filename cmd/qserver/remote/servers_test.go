package remote

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"qserver/cmd/qserver/cli"
)

func TestServers(t *testing.T) {
	home := t.TempDir()
	t.Setenv("HOME", home)
	t.Setenv("XDG_CONFIG_HOME", filepath.Join(home, ".config"))
	list, err := ServersPath()
	if err != nil {
		t.Fatal(err)
	}
	dir := filepath.Dir(list)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	write := func(name, text string, mode os.FileMode) {
		t.Helper()
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Chmod(path, mode); err != nil {
			t.Fatal(err)
		}
	}
	write("password", "secret word\r\nmore", 0o600)
	write("open", "secret", 0o640)
	lines := `# name address login

test  http://127.0.0.1:2978
name  https://q.example user=ops password-file=password
token https://[::1]:5 token=abc
half  http://127.0.0.1:1 user=ops
open  http://127.0.0.1:1 token-file=open
none  http://127.0.0.1:1 token-file=none
odd   http://127.0.0.1:1 passwort=secret
ftp   ftp://127.0.0.1:1
in    http://ops:secret@127.0.0.1:1
bare
`
	for _, tt := range []struct {
		name, address, login string
		tls                  bool
		err                  string
	}{
		{"test", "127.0.0.1:2978", "", false, ""},
		{"name", "q.example:1978", "Basic b3BzOnNlY3JldCB3b3Jk", true, ""},
		{"token", "[::1]:5", "Bearer abc", true, ""},
		{"half", "", "", false, "servers:6: user= and a password must be given together"},
		{"open", "", "", false, "chmod 600 " + filepath.Join(dir, "open")},
		{"none", "", "", false, "no such file"},
		{"odd", "", "", false, "servers:9: only user=, password=, password-file=, token=, token-file= and ca= may follow the address"},
		{"ftp", "", "", false, "expected an address such as"},
		{"in", "", "", false, "expected an address such as"},
		{"bare", "", "", false, "the address is missing"},
		{"other", "", "", false, "has no such server; it has: test, name, token"},
	} {
		write("servers", lines, 0o600)
		r := NewServer(cli.NewFlags("queues"), []string{"USER=ann", "QSERVER_TOKEN=elsewhere", "QSERVER_ADMIN=127.0.0.1:9"})
		r.pendingSavedName = tt.name
		c, err := r.Port("")
		if tt.err != "" {
			if err == nil || !strings.Contains(err.Error(), tt.err) || strings.Contains(err.Error(), "secret") {
				t.Errorf("%s: got %v, want an error with %q", tt.name, err, tt.err)
			}
			continue
		}
		if err != nil {
			t.Errorf("%s: %v", tt.name, err)
			continue
		}
		if hasTLS := c.TLS != nil; c.Address != tt.address || hasTLS != tt.tls {
			t.Errorf("%s: address = %q, TLS = %v, want %q, %v", tt.name, c.Address, hasTLS, tt.address, tt.tls)
		}
		if c.Login != tt.login {
			t.Errorf("%s: login = %q, want %q", tt.name, c.Login, tt.login)
		}
		if want := "qserver queues (ann@"; !strings.HasPrefix(c.Agent, want) {
			t.Errorf("%s: agent = %q, want the prefix %q", tt.name, c.Agent, want)
		}
	}
	for _, name := range []string{"admin", "admin-ca"} {
		flags := cli.NewFlags("queues")
		r := NewServer(flags, nil)
		if err := flags.Parse([]string{"-server", "test", "-" + name, "127.0.0.1:1"}); err != nil {
			t.Fatal(err)
		}
		if _, err := r.Port(""); cli.ExitCode(err) != cli.ExitUsage {
			t.Errorf("-server with -%s: got %v, want a mistake", name, err)
		}
	}
	write("servers", lines, 0o644) // only a line with a password makes that wrong
	for name, ok := range map[string]bool{"test": true, "name": true, "token": false} {
		r := NewServer(cli.NewFlags("queues"), nil)
		r.pendingSavedName = name
		if _, err := r.Port(""); (err == nil) != ok {
			t.Errorf("%s of a list that others can read: got %v", name, err)
		}
	}
}
