package main

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"qserver/cmd/qserver/cli"
)

// targetRows is the table of TestTargets.
func targetRows() []targetRow {
	return slices.Concat(queueTargets(), nodeTargets())
}

// withoutTarget are the commands that take neither a queue nor a node. Every other command needs a row.
var withoutTarget = strings.Fields(`check completion config defrag demo man passwd relay repair restore version`)

// targetRow tries one place in which a command takes a queue or a node.
type targetRow struct {
	line  string // the command line, in which TARGET stands for each case's target
	start func(t *testing.T) targetWorld

	list, pattern, absent, down targetCase // all are required
	more                        []targetCase
}

// targetCase is a target, and what the command must do with it.
type targetCase struct {
	target string   // may be several arguments
	before []string // command lines that prepare the case

	exit   int
	says   string // part of the error or of standard error, which must be empty if this is
	prints string // part of standard output
	effect string // the entries of the state that change, sorted, as in "mail: ready=1 paused; news: gone"
}

// targetWorld is a set of running servers. The cases of a row share it until one of them changes it.
type targetWorld struct {
	run   func(line string) targetResult
	state func() map[string]string // describes each queue or node, as the servers report it
}

type targetResult struct {
	exit           int
	stdout, stderr string // stderr includes the error
}

// runTarget runs a command line in this process.
func runTarget(t *testing.T, line string, environ ...string) targetResult {
	var stdout, stderr strings.Builder
	err := run(t.Context(), strings.Fields(line), environ, &stdout, &stderr)
	if err != nil {
		printError(&stderr, err)
	}
	return targetResult{exit: cli.ExitCode(err), stdout: stdout.String(), stderr: stderr.String()}
}

// TestTargets gives each command a list, a pattern, a name that does not exist and a node that is down. It must have
// its effect or fail. Where a release has promised success, it must warn instead.
func TestTargets(t *testing.T) {
	t.Parallel()
	listed := slices.Clone(withoutTarget)
	for _, row := range targetRows() {
		listed = append(listed, strings.Fields(row.line)[0])
		t.Run(row.line, row.test)
	}

	for _, name := range commandNames() {
		if !slices.Contains(listed, name) {
			t.Errorf("%s is in neither targetRows nor withoutTarget", name)
		}
	}
}

func (row targetRow) test(t *testing.T) {
	t.Parallel()
	var world *targetWorld
	for _, c := range append([]targetCase{row.down, row.list, row.pattern, row.absent}, row.more...) {
		if c.target == "" {
			t.Fatal("the row lacks a case: want list, pattern, absent and down")
		}

		if world == nil {
			world = new(row.start(t))
		}
		effect := c.check(t, world, strings.ReplaceAll(row.line, "TARGET", c.target))
		if effect != "" || c.before != nil {
			world = nil
		}
	}
}

// check runs line, compares the result with c, and returns the effect that it had.
func (c targetCase) check(t *testing.T, world *targetWorld, line string) (effect string) {
	for _, preparation := range c.before {
		if got := world.run(preparation); got.exit != 0 {
			t.Fatalf("%s: got %+v, want success", preparation, got)
		}
	}

	before := world.state()
	got := world.run(line)
	effect = stateChanges(before, world.state())

	if got.exit != c.exit {
		t.Errorf("%s: got exit code %d, want %d", line, got.exit, c.exit)
	}
	if !strings.Contains(got.stderr, c.says) || (c.says == "" && got.stderr != "") {
		t.Errorf("%s: got %q on standard error, want %q", line, got.stderr, c.says)
	}
	if !strings.Contains(got.stdout, c.prints) || strings.Contains(got.stdout, "qserver: warning") {
		t.Errorf("%s: printed %q, want %q and no warning", line, got.stdout, c.prints)
	}
	if effect != c.effect {
		t.Errorf("%s: got the effect %q, want %q", line, effect, c.effect)
	}
	if got.exit == 0 && c.effect+c.says+c.prints == "" {
		t.Errorf("%s: succeeded, but the case expects no effect, answer or warning", line)
	}
	return effect
}

func stateChanges(before, after map[string]string) string {
	all := make(map[string]string)
	for name := range before {
		all[name] = "gone"
	}
	maps.Copy(all, after)

	var changes []string
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if all[name] != before[name] {
			changes = append(changes, name+": "+all[name])
		}
	}
	return strings.Join(changes, "; ")
}
