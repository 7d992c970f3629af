package config

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestChangedFlags(t *testing.T) {
	path := filepath.Join(t.TempDir(), "qserver.yaml")
	save := func(text string) {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	const original = "memory: 16MiB\n"
	save(original)
	running, err := ParseWithin(128*mib, []string{"-config", path, "-drain", "1s"}, []string{"QSERVER_WAIT=1s"})
	if err != nil {
		t.Fatal(err)
	}

	for text, want := range map[string]string{
		original:                              "",
		"# a comment\r\nMemory: 16384KiB\r\n": "",
		original + "sync: enqueue\nlog:":      "",
		original + "drain: 9s\nwait: 9s":      "",
		original + "sync: always\nlog: q.log": "log sync",
		original + "cluster-timeout: 300ms":   "cluster-timeout",
		original + "cluster-timeout: 1s":      "cluster-timeout",
		"":                                    "memory",
	} {
		save(text)
		got, err := running.ChangedFlags()
		if err != nil || strings.Join(got, " ") != want {
			t.Errorf("%q changes %q (error: %v), want %q", text, got, err, want)
		}
	}

	save("sync: sometimes")
	if got, err := running.ChangedFlags(); err == nil {
		t.Errorf("an invalid file changes %q, want an error", got)
	}
}
