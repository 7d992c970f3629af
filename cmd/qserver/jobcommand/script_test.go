package jobcommand

import (
	"os"
	"strings"
	"testing"
)

func TestCheckScript(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	t.Setenv("PATH", dir+string(os.PathListSeparator)+os.Getenv("PATH"))
	for name, content := range map[string]string{"job": "#!/bin/sh\n", "empty": "", "-s": ""} {
		if err := os.WriteFile(name, []byte(content), 0o700); err != nil {
			t.Fatal(err)
		}
	}

	if err := os.WriteFile("log", nil, 0o600); err != nil {
		t.Fatal(err)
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

		"sh -e empty":                            true,
		"sh -- empty job":                        true,
		"sh -- -s":                               true,
		"bash --norc -euo pipefail +x empty job": true,
		"python3 -u empty":                       true,
		"python3 -Wignore::Warning -X dev empty": true,
		"php -d memory_limit=1G -c job empty":    true,
		"php -derror_log=x -f empty":             true,
		"php --file=empty":                       true,
		"perl -w -MEncode -I lib empty":          true,
		"ruby -W:no-deprecated -rset empty":      true,
		"node --env-file=job --import tsx empty": true,
		"env A=1 nice -n 5 python3 -u empty":     true,
		"bundle exec ruby empty":                 true,
		"sh -e":                                  false,
		"sh -o":                                  false,
		"sh -e job empty":                        false,
		"sh -ec empty":                           false,
		"sh -s empty":                            false,
		"python3 - empty":                        false,
		"python3 -um empty":                      false,
		"python3 -mjob empty":                    false,
		"php -c empty job":                       false,
		"php -f job empty":                       false,
		"php -r 1; empty":                        false,
		"perl -lne 1 empty":                      false,
		"ruby -r empty job":                      false,
		"node --eval=1 empty":                    false,
		"timeout 5 sh job sh empty":              false,

		"timeout 5 ./empty":              true,
		"flock ./log ./empty":            true,
		"env PHP=/usr/bin/php php empty": true,
		"flock my.lock ./empty":          true,
		"flock -w 5 ./empty ./job":       false,
		"timeout 5 empty":                true,
		"sudo -u tee sh empty":           true,
		"flock ./empty ./job":            false,
		"nice ./job ./empty":             false,
		"nice ./job --lang php empty":    false,
		"nice tee ./empty":               false,
		"xargs -a ./log ./job":           false,
		"node --tls-keylog empty job":    false,
	} {
		if err := CheckScript(strings.Fields(command)); (err != nil) != wantError {
			t.Errorf("CheckScript(%q) = %v, want an error: %t", command, err, wantError)
		}
	}
}
