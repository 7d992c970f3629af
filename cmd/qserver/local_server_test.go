package main

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"qserver/cmd/qserver/cli"
	"qserver/e2e/support/harness"
)

func writeText(t *testing.T, path, text string) string {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestLocalServer(t *testing.T) {
	t.Chdir(t.TempDir())
	writeText(t, "tls", "admin: :1\ntls-cert: /cert\ntls-ports: both\nmisspelt: 1\n")
	writeText(t, "plain", "admin: :2\ntls-cert: /cert\nadmin-ca: /ca\n")
	writeText(t, "broken", "admin: 3\n")
	writeText(t, "package", "admin: 127.0.0.1:1978\n")
	writeText(t, "image", "admin: 0.0.0.0:1978\n")
	for _, tt := range []struct{ system, environ, args, want string }{
		{"none", "", "", " "},
		{"package", "", "", " "}, // so that QSERVER_URL applies
		{"image", "", "", " "},
		{"none", "QSERVER_CONFIG=image", "", "127.0.0.1:1978 "},
		{"tls", "", "", "127.0.0.1:1 /cert"},
		{"tls", "QSERVER_ADMIN_CA=/mine", "", "127.0.0.1:1 /mine"},
		{"tls", "QSERVER_CONFIG=plain", "", "127.0.0.1:2 "},
		{"plain", "QSERVER_TLS_PORTS=both QSERVER_MEMORY=invalid", "", "127.0.0.1:2 /ca"},
		{"tls", "QSERVER_TLS_CERT=/other", "", "127.0.0.1:1 /other"},
		{"tls", "QSERVER_TLS_PORTS=listen", "", "127.0.0.1:1 "},
		{"broken", "QSERVER_CONFIG=" + os.DevNull, "", "127.0.0.1:1978 "},
		{"tls", "QSERVER_ADMIN=:4", "", ":4 "},
		{"tls", "", "mail --admin=:4", " "},
		{"tls", "", "admin -- -server", "127.0.0.1:1 /cert"},
		{"broken", "", "-server prod", " "},
		{"broken", "", "", "broken:1: admin 3: expected host:port, such as 127.0.0.1:9000; correct it, or choose a server with -admin"},
	} {
		environ, err := withLocalServer(strings.Fields(tt.args), strings.Fields(tt.environ), tt.system)
		got := cli.Getenv(environ, "QSERVER_ADMIN") + " " + cli.Getenv(environ, "QSERVER_ADMIN_CA")
		if err != nil {
			got = err.Error()
		}
		if got != tt.want {
			t.Errorf("%+v: got %q", tt, got)
		}
	}
}

func TestCommandsFindTheConfiguredServer(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	cert, key := harness.NewAuthority(t, dir, "ca").Issue(t, dir, "server", 2)
	harness.WriteAccounts(t, filepath.Join(dir, "users"), "ann", "secret")
	file := writeText(t, filepath.Join(dir, "q.yaml"), "data: data\nauth-file: users\nlisten: "+harness.AnyPort+"\nadmin: "+harness.FreeAddress(t)+
		"\ntls-ports: both\ntls-cert: "+cert+"\ntls-key: "+key+"\n")
	startNotifying(t, "-config", file).await("READY=1")
	for command, want := range map[string]string{"status": filepath.Join(dir, "data"), "health": "ready"} {
		got, err := harness.Command{Args: []string{command}, Env: []string{"QSERVER_CONFIG=" + file}}.Run(t)
		if err != nil || !strings.Contains(got, want) {
			t.Errorf("%s: got %q (%v), want %q", command, got, err, want)
		}
	}
}

func TestPutWarnsThatItIgnoresTheWorkersURL(t *testing.T) {
	const inJob = "QSERVER_JOB_ID=7 QSERVER_URL=qserver://q1"
	for _, tt := range []struct {
		environ, flags string
		want           bool
	}{
		{inJob, "", false},
		{inJob + " QSERVER_CONFIG=../../packaging/qserver.yaml", "", true},
		{inJob, "-admin q1:1978", false},
		{inJob, "-server q1", false},
		{inJob + " QSERVER_ADMIN=q1:1978", "", false},
		{"QSERVER_JOB_ID=7", "", false},
		{"QSERVER_URL=qserver://q1", "", false},
	} {
		// A body with -lines is a usage error, so no request is sent.
		args := strings.Fields("put mail body -lines " + tt.flags)
		var stderr strings.Builder
		run(t.Context(), args, strings.Fields(tt.environ), io.Discard, &stderr)

		if got := strings.Contains(stderr.String(), "QSERVER_URL"); got != tt.want {
			t.Errorf("%s put %s: printed %q, want a warning: %v", tt.environ, tt.flags, stderr.String(), tt.want)
		}
	}
}
