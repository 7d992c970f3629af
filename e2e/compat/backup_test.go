//go:build e2e

package compat

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

func TestDocumentedBackupRequest(t *testing.T) {
	testmode.NeedProgram(t, "curl")
	users := filepath.Join(t.TempDir(), "users")
	passwd := exec.Command(harness.Binary(t), "passwd", users, "ann")
	passwd.Stdin, passwd.Stderr = strings.NewReader(secret+"\n"), t.Output()
	must(t, passwd.Run())

	text, err := os.ReadFile(filepath.Join(moduleRoot, "docs", "backup.md"))
	must(t, err)
	request := regexp.MustCompile(`(?m)^sed .*\n +curl .*http://127\.0\.0\.1:1978/rpc/synchronize.*`).FindString(string(text))
	dir, restored := recordedDir(t, firstRelease, "stopped"), t.TempDir()
	s := newServer(t, dir, append(backupFlags(t, restored), "-auth-file", users)...).start(harness.Binary(t))
	backUp := func(tokenDir string) error {
		cmd := exec.Command("sh", "-c", strings.NewReplacer("127.0.0.1:1978", s.HTTP, "/var/lib/qserver", tokenDir).Replace(request))
		cmd.Env, cmd.Stderr = []string{"PATH=" + os.Getenv("PATH")}, t.Output()
		return cmd.Run()
	}
	if backUp(filepath.Dir(tempFile(t, "token", "wrong"))) == nil {
		t.Fatalf("%q succeeds with a wrong token", request)
	}
	must(t, backUp(dir))
	backupOpensWhole(t, restored, firstRelease, fromSnapshot)
}
