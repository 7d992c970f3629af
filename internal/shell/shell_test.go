package shell

import (
	"os/exec"
	"strconv"
	"strings"
	"testing"
)

func TestNamesSurviveTheLogAndTheShell(t *testing.T) {
	names := []string{"mail", "", "my data", "'$(echo x)'", "メール", "it's", `App\Jobs\`, `"a"`, "$HOME", "`true`", "a;b&c|d", "*", "~", "#!", "{a,b}", "%s", "\xff\u202e"}
	script, want := "printf '%s\\n'", ""
	for _, name := range names {
		word := Quote(name)
		script += " " + word + " " + strings.Trim(strconv.Quote(word), `"`)
		want += name + "\n" + name + "\n"
	}
	script += " " + Quote("a\tb\n")
	want += "a\tb\n\n"
	for _, shell := range []string{"sh", "bash", "zsh"} {
		if _, err := exec.LookPath(shell); err != nil && shell != "sh" {
			continue
		}
		if got, err := exec.Command(shell, "-c", script).Output(); err != nil || string(got) != want {
			t.Errorf("%s: got %q, %v, want %q", shell, got, err, want)
		}
	}
}
