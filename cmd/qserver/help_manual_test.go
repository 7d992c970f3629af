package main

import (
	"io"
	"slices"
	"strings"
	"testing"

	"qserver/cmd/qserver/cli"
)

func helpOutput(t *testing.T, args ...string) string {
	t.Helper()
	var out strings.Builder
	if err := run(t.Context(), append([]string{"help"}, args...), nil, &out, io.Discard); err != nil {
		t.Errorf("help %q: %v", args, err)
	}
	return out.String()
}

func TestHelpChoosesCommandOrPage(t *testing.T) {
	for args, want := range map[string]string{
		"init":                                "usage: qserver init ",
		"-h":                                  "qserver is a durable",
		"Status.":                             "usage: qserver status",
		"cron add":                            "usage: qserver cron ",
		"init.md":                             "# `qserver init`\n",
		"docs/init.md#rename-the-hosts":       "# Rename the hosts\n",
		"Diverged records in docs/cluster.md": "# Diverged records\n",
		"certificates.md#replace-the-ca":      "# Replace the CA\n",
		"Restore in docs/backup.md":           "# Restore\n",
	} {
		line, _, _ := strings.Cut(helpOutput(t, strings.Fields(args)...), "\n")
		if !strings.Contains(line+"\n", want) {
			t.Errorf("help %s begins with %q, want %q", args, line, want)
		}
	}

	err := run(t.Context(), []string{"help", "init#nothing"}, nil, io.Discard, io.Discard)
	if got := cli.ExitCode(err); got != cli.ExitUsage {
		t.Errorf("an unknown section exits with %d, want %d", got, cli.ExitUsage)
	}
}

func TestHelpSuggestsSections(t *testing.T) {
	for topic, want := range map[string]string{
		"tycoon":                 "kyoto-tycoon.md",
		"dead letters":           "retries.md#dead-letters",
		"CHANGELOG.md":           "upgrading.md",
		"-key-options":           "flags.md#queues",
		"address already in use": "troubleshooting.md#startup-errors",
	} {
		err := run(t.Context(), []string{"help", topic}, nil, io.Discard, io.Discard)
		if cli.ExitCode(err) != cli.ExitUsage || !strings.Contains(err.Error(), "; try "+want) {
			t.Errorf("%s: got %v, want a usage error that suggests %s", topic, err, want)
		}
	}
}

func TestHelpListsAndCompletesTopics(t *testing.T) {
	_, list, _ := strings.Cut(helpOutput(t, "topics"), "\n\n")
	if !strings.Contains(list, "Problems and alerts") {
		t.Errorf("the list lacks the title of alerts.md:\n%s", list)
	}

	completions := candidates(t.Context(), "qserver help ", nil)
	for line := range strings.Lines(list) {
		topic := strings.Fields(line)[0]
		if got := helpOutput(t, topic); !strings.HasPrefix(got, "# ") {
			t.Errorf("help %s begins with %.40q, want a title", topic, got)
		}
		if !slices.Contains(completions, topic) {
			t.Errorf("%s is not completed", topic)
		}
	}
}

func TestHelpIsOfferedForHints(t *testing.T) {
	for message, want := range map[string]string{
		"failed (docs/init.md#start-over):": "To read it, run: qserver help 'docs/init.md#start-over'\n",
		`see "Restore" in docs/backup.md`:   `To read it, run: qserver help '"Restore" in docs/backup.md'` + "\n",
		"open docs/mine.md: no such file":   "",
		"open /srv/docs/init.md: denied":    "",
	} {
		var got strings.Builder
		explainHints(&got, message)
		if got.String() != want {
			t.Errorf("%s: got %q, want %q", message, &got, want)
		}
	}
}
