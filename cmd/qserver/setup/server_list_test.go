package setup

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"qserver/cmd/qserver/remote"
)

// newServerList gives the test an empty server list. It returns the list's path, and a function that reads it.
func newServerList(t *testing.T) (path string, read func() string) {
	t.Setenv("HOME", t.TempDir())
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	path, err := remote.ServersPath()
	if err != nil {
		t.Fatal(err)
	}

	return path, func() string {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
}

// prepareHosts runs qserver init for hosts, and returns its warnings.
func prepareHosts(t *testing.T, dir directory, hosts ...string) string {
	t.Helper()
	var warnings strings.Builder
	out := reporter{stdout: io.Discard, stderr: &warnings}
	if err := prepare(t.Context(), dir, planChange{hosts: hosts}, out); err != nil {
		t.Fatal(err)
	}
	return warnings.String()
}

func TestSavedServersFollowTheHosts(t *testing.T) {
	path, readList := newServerList(t)

	// q1 has the one-host entry of 1.6, and "other" belongs to another setup directory.
	dir := directory(t.TempDir())
	for host, dir := range map[string]directory{"q1": dir, "other": directory(t.TempDir())} {
		if err := saveServer(dir, host, nil); err != nil {
			t.Fatal(err)
		}
	}
	prepareHosts(t, dir, "q1", "q2", "q3")

	// The user limits q2's entry to that node.
	edited := strings.Replace(readList(), "q2 https://q2:1978,https://q1:1978,https://q3:1978", "q2 https://q2:1978", 1)
	if err := os.WriteFile(path, []byte(edited), 0o600); err != nil {
		t.Fatal(err)
	}
	prepareHosts(t, dir, "q1", "q2", "q4")
	warnings := prepareHosts(t, dir, "q1", "q2", "q5")

	for _, want := range []string{
		"q1 https://q1:1978,https://q2:1978,https://q5:1978 user=",
		"q2 https://q2:1978 user=",
		"q3 https://q3:1978,https://q1:1978,https://q2:1978,https://q5:1978 user=",
		"q4 https://q4:1978,https://q1:1978,https://q2:1978,https://q5:1978 user=",
		"q5 https://q5:1978,https://q1:1978,https://q2:1978 user=",
		"other https://other:1978 user=",
	} {
		if list := readList(); !strings.Contains(list, want) {
			t.Errorf("got the list\n%swant a line with %q", list, want)
		}
	}
	if strings.Count(warnings, "different entry") != 1 {
		t.Errorf("got the warnings %q, want one, for q2", warnings)
	}
}

func TestSavedServersOfAnEarlierSetupAtTheSamePathAreKept(t *testing.T) {
	_, readList := newServerList(t)
	dir := directory(filepath.Join(t.TempDir(), "qserver-setup"))
	prepareHosts(t, dir, "s1", "s2", "s3")
	if err := saveServer(dir, "single", nil); err != nil {
		t.Fatal(err)
	}
	staging := readList()

	if err := os.Rename(string(dir), string(dir)+".staging"); err != nil {
		t.Fatal(err)
	}
	prepareHosts(t, dir, "p1", "p2", "p3")
	prepareHosts(t, dir, "p1", "p2", "p4")

	if list := readList(); !strings.HasPrefix(list, staging) {
		t.Errorf("got the list\n%swant it to begin with\n%s", list, staging)
	}
}
