package api

import (
	"os/exec"
	"strconv"
	"strings"
	"testing"
)

func TestNamesSurviveTheLogAndTheShell(t *testing.T) {
	names := []string{"mail", "メール", "it's", `App\Jobs\`, `"a"`, "$HOME", "`true`", "a;b&c|d", "*", "~", "#!", "{a,b}", "%s", "\xff\u202e"}
	script, want := "printf '%s\\n'", ""
	for _, name := range names {
		word := shellWord(name)
		script += " " + word + " " + strings.Trim(strconv.Quote(word), `"`)
		want += name + "\n" + name + "\n"
	}
	for _, shell := range []string{"sh", "bash", "zsh"} {
		if _, err := exec.LookPath(shell); err != nil && shell != "sh" {
			continue
		}
		if got, err := exec.Command(shell, "-c", script).Output(); err != nil || string(got) != want {
			t.Errorf("%s: got %q, %v, want %q", shell, got, err, want)
		}
	}
}

func TestEveryQueueProblemHasACommand(t *testing.T) {
	for _, kind := range kindsOfProblems {
		p := Problem{Kind: kind}
		new(Handler).advise(&p, "mail*")
		if p.Advice == "" || len(strings.Fields(p.Command)) != 3 || strings.Contains(p.Command, "resume") { // that would mean the pattern
			t.Errorf("%s: %q, %q", kind, p.Advice, p.Command)
		}
	}
}
