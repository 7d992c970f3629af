package manual

import (
	"errors"
	"testing"
	"testing/fstest"
)

func TestReadTopic(t *testing.T) {
	const (
		first  = "## Log in `now`\n\n```sh\n# no heading\n```\n\n### Detail\n\n"
		second = "## Log in now\n\nAgain.\n"
		whole  = "# Title\n\n" + first + second
	)
	files := fstest.MapFS{
		"docs/job-log.md":          {Data: []byte(whole)},
		"docs/README.md":           {Data: []byte("contents")},
		"docs/decisions/0001-a.md": {Data: []byte("decision")},
		"docs/pictures/a.png":      {},
		"README.md":                {Data: []byte("front page")},
		"clients/go/README.md":     {Data: []byte("client")},
		"scripts/worker.py":        {Data: []byte("example")},
	}

	for want, topics := range map[string][]string{
		whole: {"job-log", "Job log", "JOB-LOG.MD", "(docs/job-log.md):", "./docs/job-log.md.", "../job-log.md",
			"/usr/share/doc/qserver/docs/job-log.md", "job-log#", "job-log#title"},
		first: {"docs/job-log.md#log-in-now", "`job-log#Log-in-now`).", "job-log#Log in now",
			`"Log in now" in docs/job-log.md.`},
		second:           {"job-log#log-in-now-1"},
		"### Detail\n\n": {"job-log#detail"},
		"contents":       {"README", "docs/"},
		"front page":     {"../README.md"},
		"decision":       {"docs/decisions/0001-a.md", "decisions/0001-a", "0001-a.md"},
		"client":         {"../clients/go/README.md", "clients/go"},
		"example":        {"scripts/worker.py", "(../scripts/worker.py)."},
	} {
		for _, topic := range topics {
			if got, err := Read(files, topic); err != nil || string(got) != want {
				t.Errorf("%s: got %q, %v, want %q", topic, got, err, want)
			}
		}
	}

	for _, topic := range []string{"", ".", "#title", "job", "pictures/a.png", "../../../job-log.md"} {
		if got, err := Read(files, topic); !errors.Is(err, ErrNoPage) {
			t.Errorf("%q: got %q, %v, want %v", topic, got, err, ErrNoPage)
		}
	}

	const want = "docs/job-log.md has no section #no-heading; its sections are:\n" +
		"  #title\n  #log-in-now\n  #detail\n  #log-in-now-1"
	if _, err := Read(files, "job-log#no-heading"); err == nil || err.Error() != want {
		t.Errorf("an unknown section: got %v, want %s", err, want)
	}
}
