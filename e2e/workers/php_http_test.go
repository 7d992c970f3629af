//go:build e2e

package workers

import (
	"path/filepath"
	"testing"

	"qserver/internal/harness"
)

// The client with which Laravel and Symfony list messages.
func TestPHPHTTPPort(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	ca, users := harness.NewAuthority(t, dir, "ca"), filepath.Join(dir, "users")
	cert, key := ca.Issue(t, dir, "server", 2)
	harness.WriteAccounts(t, users, "ann", "p@ss:word")
	harness.PipeTo(t, "producer\n", "passwd", "-rights", "put=*", users, "bob")
	plain := harness.StartProgram(t, harness.Binary(t))
	secure := &harness.Process{T: t, Program: []string{harness.Binary(t)}, Dir: t.TempDir(), Addr: harness.FreeAddress(t),
		Args: []string{"-auth-file", users, "-tls-cert", cert, "-tls-key", key, "-tls-ports", "both"}}
	secure.Start()
	t.Cleanup(secure.Stop)
	cmd := phpCommand(t, "http_test.php", plain.Addr, plain.HTTP, secure.Addr, secure.HTTP, ca.File, harness.FreeAddress(t))
	if out := phpRun(t, cmd, 0); out != "" {
		t.Error(out)
	}
}
