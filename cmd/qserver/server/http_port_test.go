package server_test

import (
	"log/slog"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"qserver/access"
	"qserver/cmd/qserver/server"
	"qserver/cmd/qserver/servertest"
	"qserver/e2e/support/testmode"
)

// runHTTPServer runs a server in this process and returns its HTTP address once it is ready. Startup pauses for opened when the memcached port opens.
func runHTTPServer(t *testing.T, opened func(httpAddress string), flags ...string) (httpAddress string) {
	t.Helper()
	ready, exited := make(chan struct{}), make(chan struct{})
	log := slog.New(slog.NewTextHandler(writerFunc(func(line string) {
		switch {
		case strings.Contains(line, "admin port open"):
			httpAddress = regexp.MustCompile(`127\.0\.0\.1:\d+`).FindString(line)
		case strings.Contains(line, "memcached port open"):
			opened(httpAddress)
		case strings.Contains(line, "msg=ready"):
			close(ready)
		}
	}), nil))
	s := newServer(t, server.Options{Log: log}, flags...)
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
	return httpAddress
}

func TestHTTPServedOnceMemcachedPortOpens(t *testing.T) {
	data := t.TempDir()
	var requests sync.WaitGroup
	defer requests.Wait()
	runHTTPServer(t, func(address string) {
		if _, err := os.Stat(filepath.Join(data, "token")); err != nil {
			t.Error(err)
		}
		for _, path := range []string{"/readyz", "/api/v1/queues", "/api/v1/replication", "/rpc/status", "/metrics"} {
			requests.Go(func() {
				response, err := http.Get("http://" + address + path)
				if err != nil {
					t.Error(err)
					return
				}
				if response.Body.Close(); response.StatusCode != http.StatusOK {
					t.Errorf("%s: %s", path, response.Status)
				}
			})
		}
		time.Sleep(200 * time.Millisecond) // simulates a slow start; a correct server passes with any duration
	}, "-data", data)
}

// TestBackupRecipe runs the curl command of docs/backup.md.
func TestBackupRecipe(t *testing.T) {
	testmode.NeedProgram(t, "curl")
	const documentedAddress = "127.0.0.1:1978"
	doc, err := os.ReadFile("../../../docs/backup.md")
	recipe := string(regexp.MustCompile(`(?m)^sed .*\n +curl .*/rpc/synchronize.*$`).Find(doc))
	if !strings.Contains(recipe, documentedAddress) {
		t.Fatalf("recipe %q, error %v", recipe, err)
	}
	dir := t.TempDir()
	_, hash := access.NewToken()
	for name, text := range map[string]string{"users": "ann:" + hash + "\n", "token": "wrong", "backup": "#!/bin/sh\ncp \"$1\" saved\n"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	for _, flags := range [][]string{nil, {"-auth-file", filepath.Join(dir, "users")}} {
		data := t.TempDir()
		address := servertest.Start(t, append(flags, "-data", data, "-cmd", dir)...).AdminAddr()
		backUp := func(tokenDir, command string) error {
			line := strings.NewReplacer(documentedAddress, address, "/var/lib/qserver", tokenDir, "=backup", "="+command).Replace(recipe)
			return exec.CommandContext(t.Context(), "sh", "-c", line).Run()
		}
		if flags != nil && backUp(dir, "backup") == nil {
			t.Error("exit code 0 with a wrong token")
		}
		if backUp(data, "missing") == nil {
			t.Errorf("%v: exit code 0 without a backup program", flags)
		}
		if err := backUp(data, "backup"); err != nil {
			t.Errorf("%v: %v", flags, err)
		}
		if _, err := os.Stat(filepath.Join(data, "backup", "saved")); err != nil {
			t.Errorf("%v: %v", flags, err)
		}
	}
}
