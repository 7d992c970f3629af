//go:build e2e

package examples

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// An idiom is a shell command or script in the manual that calls a server.
type idiom struct {
	line       int
	script     string
	transcript bool // the page shows its output, so the user is expected to read that
}

var (
	// callsServer matches nc and curl with an address, put, take and work with a queue, and any subcommand in a pipeline.
	callsServer = regexp.MustCompile(`\bnc .*[\d$]|\bcurl .*(://|:\d|\$)|\bqserver (put|take|work) |\bqserver \w.* \| |\| qserver `)
	// needsNoServer matches the subcommands that work on local files.
	needsNoServer = regexp.MustCompile(`\bqserver (check|config|passwd|ulog|man|completion)\b`)
	// mention matches prose that names a flag or a syntax, such as "qserver work -newline", rather than a whole command.
	mention = regexp.MustCompile(`^qserver \w+ (-\S+$|QUEUE)|…`)

	codeSpan     = regexp.MustCompile("`([^`]+)`")
	wholeScript  = regexp.MustCompile(`(?m)^\s*(#!|done\b|fi\b)`)
	continuation = regexp.MustCompile(`(\\|\||&&)$`)
	shellSetting = regexp.MustCompile(`^([a-z_]+=\S+|set -[\w -]+)$`)
)

// findIdioms returns the idioms in a page's code blocks and prose.
func findIdioms(t *testing.T, page string) []idiom {
	t.Helper()
	var found []idiom
	for _, block := range harness.CodeBlocks(t, page) {
		if slices.Contains([]string{"console", "sh", "bash", "shell", ""}, block.Language) {
			found = append(found, splitCommands(block)...)
		}
	}

	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	for i, line := range strings.Split(string(text), "\n") {
		for _, span := range codeSpan.FindAllStringSubmatch(line, -1) {
			if !mention.MatchString(span[1]) {
				found = append(found, idiom{line: i + 1, script: span[1]})
			}
		}
	}

	return slices.DeleteFunc(found, func(c idiom) bool {
		return !callsServer.MatchString(needsNoServer.ReplaceAllString(c.script, ""))
	})
}

// splitCommands returns a block's commands, each preceded by the variables and options that the block has set so far. A
// script, or a block with a loop or condition, stays whole.
func splitCommands(block harness.CodeBlock) []idiom {
	transcript := block.Language == "console"
	if !transcript && wholeScript.MatchString(block.Text) {
		return []idiom{{line: block.Line, script: block.Text}}
	}

	var commands []idiom
	var settings, pending string
	for i, line := range strings.Split(block.Text, "\n") {
		command, prompted := strings.CutPrefix(pending+strings.TrimSpace(line), "$ ")
		switch {
		case transcript && !prompted: // output
		case continuation.MatchString(command):
			pending += strings.TrimSuffix(strings.TrimSpace(line), `\`) + " "
		case shellSetting.MatchString(command):
			settings += command + "\n"
		default:
			commands = append(commands, idiom{line: block.Line + i, script: settings + command, transcript: transcript})
			pending = ""
		}
	}
	return commands
}
