//go:build e2e

package compat

import (
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"qserver/e2e/support/golden"
)

// promise says which names of the previous release this version must keep. It knows a name by its last word, so
// ".queue.ready", "Counts#ready" and "ready" are the same to it.
type promise struct {
	shown   map[string]bool // the words of that release's manual
	excused map[string]bool // the names that have an upgrade step
}

// covers reports whether the manual shows a name, and no upgrade step excuses its change.
func (p promise) covers(name string) bool { return p.shown[lastWord(name)] && !p.excuses(name) }

func (p promise) excuses(name string) bool { return p.excused[lastWord(name)] }

var word = regexp.MustCompile(`[A-Za-z_][\w-]*`)

func lastWord(name string) string {
	words := word.FindAllString(name, -1)
	if len(words) == 0 {
		return ""
	}
	return words[len(words)-1]
}

// interfaceTest runs a comparison with the previous release, as a subtest that is named after it.
func interfaceTest(t *testing.T, test func(*testing.T, promise)) {
	t.Run(previous, func(t *testing.T) {
		if *golden.Update {
			record(t, previous, "manual.txt", manualWords(t, releaseSource(t, previous)))
		}

		changelog, err := os.ReadFile(filepath.Join(moduleRoot, "CHANGELOG.md"))
		must(t, err)
		p := promise{shown: make(map[string]bool), excused: excusedNames(string(changelog))}
		for shown := range strings.FieldsSeq(string(recorded(t, previous, "manual.txt"))) {
			p.shown[shown] = true
		}
		test(t, p)
	})
}

// manualWords lists the words of the user's manual in a source tree, including the OpenAPI spec and the example scripts.
func manualWords(t *testing.T, root string) []byte {
	words := make(map[string]bool)
	for _, pattern := range []string{
		"README.md", "docs/*.md", "clients/*/README.md", "admin/api/openapi.yaml", "scripts/clients/[a-z]*.*",
	} {
		files, err := filepath.Glob(filepath.Join(root, pattern))
		must(t, err)
		for _, file := range files {
			if name := filepath.Base(file); name == "architecture.md" || name == "testing.md" { // for contributors
				continue
			}

			text, err := os.ReadFile(file)
			must(t, err)
			for _, w := range word.FindAllString(string(text), -1) {
				words[strings.TrimRight(w, "-")] = true // $job->id shows "job"
			}
		}
	}
	return []byte(strings.Join(slices.Sorted(maps.Keys(words)), "\n") + "\n")
}

var (
	// upgradeStep matches a row of "Who is affected | Why | What to do" that says what to do, and captures the second cell.
	upgradeStep = regexp.MustCompile(`(?m)^\|[^|\n]+\|([^|\n]+)\| *[^|\s].*\|$`)

	changedNames = regexp.MustCompile("(?:Removed|New default): (?:`[^`]+`(?:, | and )?)+")
	codeSpan     = regexp.MustCompile("`[^`]+`")
)

// excusedNames returns the names that the upgrade steps of the changelog's first entry list as removed, or as having a new default.
func excusedNames(changelog string) map[string]bool {
	_, entries, _ := strings.Cut(changelog, "\n## ")
	entry, _, _ := strings.Cut(entries, "\n## ")
	_, steps, _ := strings.Cut(entry, "\n### Upgrading from ")

	excused := make(map[string]bool)
	for _, step := range upgradeStep.FindAllStringSubmatch(steps, -1) {
		for _, list := range changedNames.FindAllString(step[1], -1) {
			for _, name := range codeSpan.FindAllString(list, -1) {
				excused[lastWord(name)] = true
			}
		}
	}
	return excused
}

func TestOnlyUpgradeStepsExcuseNames(t *testing.T) {
	changelog := strings.ReplaceAll(`# Changelog

## 2.0 - Unreleased

| A table | Removed: 'outside' | of changes |

### Upgrading from 1.9

| Everyone | New default: '-max-conns'. It was 'mentioned'. | Set it. |
| Monitoring | Removed: 'qserver_a', 'b' and 'Client#c'. | Use 'replacement'. |
| Scripts | Removed: 'without_advice'. | |

## 1.9 - 2027-01-05

### Upgrading from 1.8

| Scripts | Removed: 'earlier'. | Do without. |
`, "'", "`")

	got := slices.Sorted(maps.Keys(excusedNames(changelog)))
	if want := []string{"b", "c", "max-conns", "qserver_a"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
