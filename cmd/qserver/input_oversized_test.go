package main

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

func TestOversizedInput(t *testing.T) {
	t.Parallel()
	admin := harness.StartNode(t, "-admin", harness.FreeAddress(t), "-max-item-size", "5MiB").HTTP
	dir := t.TempDir()
	create := func(name, start string, size int64) {
		path := filepath.Join(dir, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(start), 0o600), os.Truncate(path, size)); err != nil {
			t.Fatal(err)
		}
	}
	const huge = 100 << 20 // sparse
	create("big", "", huge)
	create("lines", "a\nb\n", huge)
	create("array", "\uFEFF[{", huge)
	create("dense", "["+strings.Repeat("1,", 600_000), 1<<20)
	create("exact", "", 5<<20)
	const servers = "Library/Application Support/qserver/servers" // where macOS has it
	create("other/"+servers, "", huge)
	create(servers, "s http://"+admin+" token-file=../../../big\n", 100)
	const functions = `qserver() { XDG_CONFIG_HOME="$HOME/Library/Application Support" "$BINARY" "$@"; }
		serve() { qserver -data data -listen 127.0.0.1:0 -admin 127.0.0.1:0 "$@"; }
		`
	const over = "larger than the limit of "
	for _, tt := range []struct {
		script string
		code   int
		want   string
	}{
		{"qserver put q <big", 1, "standard input is " + over + "5 MiB"},
		{"echo | cat exact - | qserver put q", 1, "standard input is " + over + "5 MiB"},
		{"qserver put q <exact", 0, "enqueued"},
		{`printf '\r\n' | cat exact - | qserver put q -lines`, 0, "1 message enqueued"},
		{"qserver put l -lines <lines", 1, "line 3 of standard input is " + over + "5 MiB (the server's -max-item-size); to resume at line 3"},
		{"qserver take l -n 3", 0, "a\nb\n"},
		{"qserver put q -lines <array", 1, "expects NDJSON"},
		{`printf '[\n{}\n]\n' | qserver put q -lines`, 65, "expects NDJSON"},
		{`printf '[\n{}\n]\n' | qserver put q -lines -raw`, 0, "3 messages enqueued"},
		{`echo '[{}]' | qserver put q -lines`, 0, "expects NDJSON"},
		{"qserver apply dense", 64, "dense: it has more than the limit of 400000 entries"},
		{"qserver cron add c @daily -queue q -body-file big", 1, "big: " + over + "64 KiB"},
		{"qserver apply big", 66, "big: " + over + "32 MiB"},
		{"cat big | qserver apply /dev/stdin", 66, "/dev/stdin: " + over + "32 MiB"},
		{"qserver passwd -token big ann", 78, "big: " + over + "32 MiB"},
		{"qserver passwd users ann <big", 64, "standard input: expected a password of 1 to 72 bytes"},
		{"qserver status -admin-ca big", 78, "big: " + over + "4 MiB"},
		{"qserver status -repl-secret-file big", 64, "big: " + over + "4 MiB"},
		{"qserver status -server s", 78, "big: " + over + "4 MiB"},
		{"HOME=$HOME/other; qserver status -server s", 78, "servers: " + over + "4 MiB"},
		{"serve -config big", 78, "big: cannot read the configuration file: " + over + "512 KiB"},
		{"serve -auth-file big", 78, "big: " + over + "32 MiB"},
		{"serve -tls-cert big -tls-key /dev/null", 78, "big: " + over + "4 MiB"},
		{"serve -tls-cert /dev/null -tls-key big", 78, "big: " + over + "4 MiB"},
	} {
		cmd := exec.Command("sh", "-c", functions+tt.script)
		cmd.Dir, cmd.Env = dir, append(harness.Environ(), "HOME="+dir, "BINARY="+harness.Binary(t), "QSERVER_ADMIN="+admin)
		out, err := cmd.CombinedOutput()
		if cmd.ProcessState.ExitCode() != tt.code || !bytes.Contains(out, []byte(tt.want)) {
			t.Errorf("%s: got %.300q (%v), want %q and status %d", tt.script, strings.TrimSpace(string(out)), err, tt.want, tt.code)
		}
	}
}
