package main

import (
	"bytes"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"qserver/cmd/qserver/cli"
	"qserver/e2e/support/golden"
	"qserver/e2e/support/harness"
)

// TestHelp holds all help texts in one golden file each, and their lines to a terminal's width.
func TestHelp(t *testing.T) {
	type helpCase struct {
		file string
		args []string
	}
	cases := []helpCase{
		{"help.txt", []string{"-help"}},
		{"help.txt", []string{"help"}},
		{"help.txt", []string{"--help", "-memory", "1g"}},
		{"help-servers.txt", []string{"help", "servers"}},
		{"help-set.txt", []string{"help", "set"}},
		{"help-cron.txt", []string{"cron", "add", "-help"}},
		{"help-repair.txt", []string{"repair", "-cut", "-h"}},
		{"help-defrag.txt", []string{"defrag", "--help"}},
	}
	for _, c := range commands() {
		cases = append(cases, helpCase{"help-" + c.Name + ".txt", []string{c.Name, "-help"}})
	}
	for _, tt := range cases {
		var stdout, stderr bytes.Buffer
		if err := run(t.Context(), tt.args, nil, &stdout, &stderr); err != nil {
			t.Errorf("%q: %v", tt.args, err)
		}
		path := filepath.Join("testdata", tt.file)
		if *golden.Update {
			if err := os.WriteFile(path, stdout.Bytes(), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		want, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		if got := stdout.String(); got != string(want) {
			t.Errorf("%q prints\n%s\nwant\n%s", tt.args, got, want)
		}
		if stderr.Len() > 0 {
			t.Errorf("%q writes %q to standard error", tt.args, stderr.String())
		}
		for line := range strings.Lines(stdout.String()) {
			if n := utf8.RuneCountInString(strings.TrimSuffix(line, "\n")); n > 100 {
				t.Errorf("%s: a line of %d characters: %s", tt.file, n, line)
			}
		}
	}
}

func TestHelpErrors(t *testing.T) {
	const lists = " (qserver -help and qserver help topics list them)"
	for _, tt := range []struct{ args, err string }{
		{"help xyzzy", `unknown command or topic "xyzzy"` + lists},
		{"help docs/bakup.md#x", `unknown command or topic "docs/bakup.md#x"; try backup or backup.md` + lists},
		{"check", "check: DIR is missing (qserver check -help)"},
		{"check a b", `check: unexpected argument "b" (qserver check -help)`},
		{"check -jsn a", "check: flag provided but not defined: -jsn; the closest match is -json (qserver check -help)"},
		{"repair -json a", "repair: flag provided but not defined: -json (qserver repair -help)"},
		{"version x", `version: unexpected argument "x" (qserver version -help)`},
		{"set mail lease", `set: expected NAME=VALUE, with each name only once, not "lease" (qserver set -help)`},
		{"set mail lease=1s lease=2s", `set: expected NAME=VALUE, with each name only once, not "lease=2s" (qserver set -help)`},
		{"pause", "pause: QUEUE is missing (qserver pause -help)"},
		{"pause mail -for 5", "pause: invalid value \"5\" for flag -for: the unit is missing: 5s or 5ms (qserver pause -help)"},
		{"dead a b", `dead: unexpected argument "b" (qserver dead -help)`},
		{"redrive mail -id 5,x", `redrive: invalid value "5,x" for flag -id: expected message IDs, such as 17,18 (qserver redrive -help)`},
		{"apply", "apply: FILE is missing (qserver apply -help)"},
		{"cron", "cron: ACTION is missing (qserver cron -help)"},
		{"cron start a", `cron: unknown action "start": use list, add, remove, run, pause or resume (qserver cron -help)`},
		{"cron add a", "cron: TIMES is missing (qserver cron -help)"},
		{"cron add a @daily", "cron: -queue is missing (qserver cron -help)"},
		{"cron add a @daily -queue q -priority -1", `cron: invalid value "-1" for flag -priority: expected a number from 0 to 4294967295 (qserver cron -help)`},
		{"cron add a @daily -pri 1", "cron: flag provided but not defined: -pri; the closest match is -priority (qserver cron -help)"},
		{"audit -f", "audit: flag provided but not defined: -f; the closest match is -follow (qserver audit -help)"},
		{"cron run", "cron: NAME is missing (qserver cron -help)"},
		{"status x", `status: unexpected argument "x" (qserver status -help)`},
		{"status -admin 5", `status: invalid value "5" for flag -admin: expected host:port or a URL (qserver status -help)`},
		{"status -admin localhost/q", `status: invalid value "localhost/q" for flag -admin: expected host:port or a URL (qserver status -help)`},
		{"foo", "unknown command foo (qserver -help lists the commands); to start a server with the data directory foo, run: qserver -data foo"},
		{"aduit", "unknown command aduit; the closest command is audit (for a data directory, use -data aduit)"},
	} {
		var stdout, stderr bytes.Buffer
		err := run(t.Context(), strings.Fields(tt.args), nil, &stdout, &stderr)
		if harness.ErrText(err) != tt.err || cli.ExitCode(err) != cli.ExitUsage {
			t.Errorf("%s: got %q with code %d, want %q", tt.args, harness.ErrText(err), cli.ExitCode(err), tt.err)
		}
	}
}

// TestFlagsAreDescribed also finds a flag that bypasses the methods of cli.Flags, and so would be missing from the help.
func TestFlagsAreDescribed(t *testing.T) {
	optionLine := regexp.MustCompile(`(?m)^ +-[a-z]`)
	for _, command := range commands() {
		if line := optionLine.FindString(command.Help); line != "" {
			t.Errorf("the help text of %s lists the flag %q by hand", command.Name, line)
		}

		flags := command.Flags()
		described := make(map[string]cli.Flag)
		for _, option := range flags.Declared() {
			described[option.Name] = option
		}

		flags.VisitAll(func(accepted *flag.Flag) {
			option := described[accepted.Name]
			if option.Description == "" {
				t.Errorf("%s -%s has no description", command.Name, accepted.Name)
			}
		})
	}
}

func TestEveryCommandDeclaresItsFlags(t *testing.T) {
	for _, command := range commands() {
		takesServerFlags := command.Name == "config"
		if strings.Contains(command.Usage, "[flags]") && len(command.Flags().Declared()) == 0 && !takesServerFlags {
			t.Errorf("%s has no flags, although its usage is %q", command.Name, command.Usage)
		}
	}
}

// TestNoFlagAbbreviatesAnother catches one option with two names, such as -pri and -priority.
func TestNoFlagAbbreviatesAnother(t *testing.T) {
	commandOf := make(map[string]string)
	for _, command := range commands() {
		for _, option := range command.Flags().Declared() {
			commandOf[option.Name] = command.Name
		}
	}

	unrelated := []string{
		"ca callback", "ca cancel", "for force", "id idle", "n newest", "n newline", "n node", "n now", "to token",
	}
	for short := range commandOf {
		for long := range commandOf {
			rest, isPrefix := strings.CutPrefix(long, short)
			abbreviates := isPrefix && rest != "" && !strings.HasPrefix(rest, "-")
			if abbreviates && !slices.Contains(unrelated, short+" "+long) {
				t.Errorf("%s -%s and %s -%s may be one option", commandOf[short], short, commandOf[long], long)
			}
		}
	}
}

// TestCommandTable holds the table of subcommands in the manual to their declarations. -update rewrites it.
func TestCommandTable(t *testing.T) {
	const path = "../../docs/commands.md"
	const header = "command | purpose\n--- | ---\n"

	var table strings.Builder
	for _, command := range commands() {
		fmt.Fprintf(&table, "`%s` | %s\n", command.Name, command.Short)
	}

	page, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	before, rest, _ := strings.Cut(string(page), header)
	_, after, _ := strings.Cut(rest, "\n\n")
	want := before + header + table.String() + "\n" + after

	if *golden.Update {
		if err := os.WriteFile(path, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if string(page) != want {
		t.Errorf("%s is outdated: run this test with -update. Its rows should be\n%s", path, &table)
	}
}
