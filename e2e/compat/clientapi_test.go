//go:build e2e

package compat

import (
	"maps"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"qserver/e2e/support/golden"
	"qserver/e2e/support/harness"
)

// The programs in testdata/clientapi describe a client package with one "SYMBOL\tFACT" per line. A fact is one of:
//
//   - a guarantee, such as "exists", a parameter's position or a type that it accepts. Later packages must keep it.
//   - a constraint on callers, marked with "!", such as a required parameter or a type that may be returned. Later packages must
//     not add one to a released symbol.
//
// Types are compared as text. TestGoAPIIsCompatible covers the Go package.
var clientLanguages = map[string]struct {
	env                       harness.Environment // with the frameworks
	program, describe, worker string
}{
	"php":    {harness.Stable, "php", "describe.php", "bin/qserver-worker"},
	"python": {harness.Stable, "python3", "describe.py", ""},
	"ruby":   {harness.Stable, "ruby", "describe.rb", "exe/qserver-worker"},
	"node":   {harness.Host, "node", "describe.js", "bin/qserver-worker.js"},
}

// describeClient returns the API of a package in a source tree.
func describeClient(t *testing.T, root, language string) names {
	l := clientLanguages[language]
	dir, err := filepath.Abs(filepath.Join(root, "clients", language))
	must(t, err)
	typescript := filepath.Join(harness.ToolsDir(), "node_modules", "typescript")
	if language == "node" {
		harness.Need(t, "TypeScript", "-d", typescript, "test")
	}
	output := func(args ...string) string {
		argv := l.env.Argv(t, l.program, args...)
		cmd := exec.Command(argv[0], argv[1:]...)
		cmd.Env, cmd.Stderr = append(harness.Environ(), "NODE_PATH="+filepath.Dir(typescript), "PYTHONPATH="+dir), t.Output()
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("%s: %v\n%s", cmd, err, out)
		}
		return string(out)
	}
	api := make(names)
	for line := range strings.Lines(output(filepath.Join("testdata", "clientapi", l.describe), dir)) {
		symbol, fact, ok := strings.Cut(line, "\t")
		if !ok {
			t.Fatalf("%s printed %q", l.describe, line)
		}
		api.add(symbol, strings.Join(strings.Fields(fact), ""))
	}
	worker := []string{filepath.Join(dir, l.worker)}
	if language == "python" {
		worker = []string{"-c", "from qserver.cli import main; main()"}
	}
	api.addMatches("qserver-worker", `^ +(?:-\w, )?(--[a-z-]+)`, output(append(worker, "--help")...))
	return api
}

// breaks lists the changes from a recorded API that break the promise.
func (n names) breaks(recording string, p promise) (changes []string) {
	for line := range strings.Lines(recording) {
		symbol, text, _ := strings.Cut(line, "\t")
		isList := strings.Contains(symbol, " ") // such as "Laravel connection options"
		if !isList && !p.covers(symbol) {
			continue
		}

		old := strings.Fields(text)
		if n[symbol] == nil {
			changes = append(changes, symbol+" is gone")
			continue
		}
		for _, fact := range old {
			if !strings.HasPrefix(fact, "!") && !slices.Contains(n[symbol], fact) && !p.excuses(fact) {
				changes = append(changes, symbol+" has lost "+fact)
			}
		}
		for _, fact := range n[symbol] {
			if strings.HasPrefix(fact, "!") && !slices.Contains(old, fact) && !p.excuses(fact) {
				changes = append(changes, symbol+" now "+fact[1:])
			}
		}
	}
	return changes
}

func TestClientAPIsAreCompatible(t *testing.T) {
	interfaceTest(t, func(t *testing.T, p promise) {
		forEach(t, slices.Sorted(maps.Keys(clientLanguages)), func(t *testing.T, language string) {
			file := "api-" + language + ".txt"
			if *golden.Update {
				record(t, previous, file, describeClient(t, releaseSource(t, previous), language).text())
			}
			for _, change := range describeClient(t, moduleRoot, language).breaks(string(recorded(t, previous, file)), p) {
				t.Error(change)
			}
		})
	})
}

func TestAPIComparison(t *testing.T) {
	const recording = "ack\t!requires:job !returns:bool !returns:null 0:job exists\nhidden\texists\n"
	p := promise{shown: map[string]bool{"ack": true}}
	for _, tt := range []struct{ name, facts, want string }{
		{"unchanged", "!requires:job !returns:bool !returns:null 0:job exists", ""},
		{"optional parameter, narrower result", "!returns:bool 0:job 1:delay exists", ""},
		{"removed", "", "ack is gone"},
		{"moved parameter", "1:job exists", "ack has lost 0:job"},
		{"required parameter", "!requires:delay 0:job 1:delay exists", "ack now requires:delay"},
	} {
		api := names{"new": {"!requires:queue", "exists"}}
		for fact := range strings.FieldsSeq(tt.facts) {
			api.add("ack", fact)
		}
		if got := strings.Join(api.breaks(recording, p), "; "); got != tt.want {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}
