package setup

import (
	"os"
	"strings"
	"testing"

	"qserver/cmd/qserver/remote"
)

func TestSavedServersFollowTheHosts(t *testing.T) {
	t.Setenv("HOME", t.TempDir())
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	path, err := remote.ServersPath()
	if err != nil {
		t.Fatal(err)
	}
	readList := func() string {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}

	// q1 has the one-host entry of 1.6, and "other" belongs to another setup directory.
	dir := directory(t.TempDir())
	for host, dir := range map[string]directory{"q1": dir, "other": directory(t.TempDir())} {
		if err := saveServer(dir, host, nil); err != nil {
			t.Fatal(err)
		}
	}
	var output strings.Builder
	out := reporter{stdout: &output, stderr: &output}
	saveServers(dir, plan{Hosts: []string{"q1", "q2", "q3"}}, out)

	// The user limits q2's entry to that node.
	edited := strings.Replace(readList(), "q2 https://q2:1978,https://q1:1978,https://q3:1978", "q2 https://q2:1978", 1)
	if err := os.WriteFile(path, []byte(edited), 0o600); err != nil {
		t.Fatal(err)
	}
	saveServers(dir, plan{Hosts: []string{"q1", "q2", "q4"}}, out)

	for _, want := range []string{
		"q1 https://q1:1978,https://q2:1978,https://q4:1978 user=",
		"q2 https://q2:1978 user=",
		"q3 https://q3:1978,https://q1:1978,https://q2:1978,https://q4:1978 user=",
		"q4 https://q4:1978,https://q1:1978,https://q2:1978 user=",
		"other https://other:1978 user=",
	} {
		if list := readList(); !strings.Contains(list, want) {
			t.Errorf("got the list\n%swant a line with %q", list, want)
		}
	}
	if strings.Count(output.String(), "different entry") != 1 {
		t.Errorf("got the output %q, want one warning, for q2", output.String())
	}
}
