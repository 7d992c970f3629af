//go:build e2e

package system

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// The two namespaces share their files, so only the address keeps the second one from using the server's token.
func TestLocalCommandsAtOwnAddress(t *testing.T) {
	t.Parallel()
	here, elsewhere := cabled(t)
	const secondary = "10.77.0.3"
	here.run("ip", "address", "add", secondary+"/24", "dev", cable)

	for _, host := range []string{here.address, secondary} {
		dir := t.TempDir()
		harness.WriteAccounts(t, filepath.Join(dir, "users"), "ann", "secret")
		file := filepath.Join(dir, "q.yaml")
		if err := os.WriteFile(file, []byte("data: data\nauth-file: users\nlisten: 127.0.0.1:0\nadmin: "+host+":1978\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		command := func(args ...string) *exec.Cmd {
			cmd := exec.Command(harness.Binary(t), args...)
			cmd.Env = append(harness.Environ(), "QSERVER_CONFIG="+file)
			return cmd
		}
		serve := command()
		var server *harness.Process
		here.in(func() { server = harness.Spawn(t, serve) })
		if _, ok := server.Line("msg=ready"); !ok {
			t.Fatalf("%s: the server did not start:\n%s", host, server.Output())
		}
		if want := "passwords are sent unencrypted: -admin"; !strings.Contains(server.Output(), want) {
			t.Errorf("%s: got the log %q, want %q", host, server.Output(), want)
		}

		for _, args := range [][]string{{"status"}, {"backup", filepath.Join(dir, "backup")}} {
			if out, err := (inside{here, command(args...)}).CombinedOutput(); err != nil {
				t.Errorf("%s at %s: got %v and %q, want success", args[0], host, err, out)
			}
		}

		const want = "it requires its secret"
		if out, _ := (inside{elsewhere, command("status")}).CombinedOutput(); !strings.Contains(string(out), want) {
			t.Errorf("status at %s from another machine: got %q, want %q", host, out, want)
		}
	}
}
