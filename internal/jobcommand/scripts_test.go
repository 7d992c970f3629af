package jobcommand

import (
	"os"
	"strings"
	"testing"
)

func TestFindScripts(t *testing.T) {
	t.Chdir(t.TempDir())
	for name, content := range map[string]string{"job": "#!/bin/sh\n", "empty": ""} {
		if err := os.WriteFile(name, []byte(content), 0o700); err != nil {
			t.Fatal(err)
		}
	}

	for command, want := range map[string]string{
		"./job empty":                            "./job",
		"sh -c ./job":                            "./job",
		"sh job empty":                           "job",
		"env flock empty ./job":                  "./job",
		"env bash -eo pipefail empty":            "empty",
		"env A=1 bin/python3.13 -u empty":        "empty",
		"env php -d display_errors=stderr empty": "empty",
		"env node --env-file empty job":          "job",
		"env node .":                             "",
		"sh /dev/stdin":                          "",
		"tee -a empty":                           "",
	} {
		if got := strings.Join(FindScripts(strings.Fields(command)), " "); got != want {
			t.Errorf("the scripts of %q are %q, want %q", command, got, want)
		}
	}
}
