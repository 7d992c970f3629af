package jobcommand

import (
	"os"
	"strings"
	"testing"
)

func TestCheckScript(t *testing.T) {
	t.Chdir(t.TempDir())
	for name, content := range map[string]string{"job": "#!/bin/sh\n", "empty": "", "-s": ""} {
		if err := os.WriteFile(name, []byte(content), 0o700); err != nil {
			t.Fatal(err)
		}
	}

	for command, wantError := range map[string]bool{
		"sh empty":                  true,
		"bin/python3.13 empty job":  true,
		"sh":                        false,
		"sh -s":                     false,
		"sh job empty":              false,
		"sh missing":                false, // it fails by itself, and the job is retried
		"sh /dev/stdin":             false,
		"node .":                    false,
		"node --env-file empty job": false,
		"./job empty":               false,
		"./job --lang php empty":    false,
		"flock empty ./job":         false,
		"tee -a empty":              false,
	} {
		if err := CheckScript(strings.Fields(command)); (err != nil) != wantError {
			t.Errorf("CheckScript(%q) = %v, want an error: %t", command, err, wantError)
		}
	}
}
