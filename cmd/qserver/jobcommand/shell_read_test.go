package jobcommand

import (
	"os"
	"strings"
	"testing"
)

func TestUsesShellReadInCode(t *testing.T) {
	for code, want := range map[string]bool{
		`while read -r to; do mail "$to"; done`:      true,
		`while IFS= read -r to; do :; done`:          true,
		`while IFS=$'\t' read -r a b; do :; done`:    true,
		`IFS=", " LC_ALL=C read a b`:                 true,
		`read to && mail "$to"`:                      true,
		`read`:                                       true,
		`if ! read x; then exit; fi`:                 true,
		`tr a b | { read x; }`:                       true,
		`echo "$(read x; echo $x)"`:                  true,
		`case $1 in a) read x ;; esac`:               true,
		"set -e\n\twhile \\\n read x\ndo :; done":    true,
		"# it's a loop\nbuiltin read x # one line":   true,
		`echo "job #1 of # 2"; read x`:               true,
		`flock lock sh -c 'read x && mail "$x"'`:     true,
		`to=$(cat); mail "$to"`:                      false,
		`sha256sum`:                                  false,
		`echo "read $(wc -c) bytes"`:                 false,
		`echo cannot read the job`:                   false,
		`./inbox read --all`:                         false,
		`readlink x; readonly a=1; read=1; read_all`: false,
		"# while read x\ncat # first; read it":       false,
		"case $1 in\nread) cat ;; esac":              false,
	} {
		if got := UsesShellRead([]string{"sh", "-c", code}); got != want {
			t.Errorf("sh -c %q: got %v, want %v", code, got, want)
		}
	}
}

func TestUsesShellReadInCommand(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	t.Setenv("PATH", dir+string(os.PathListSeparator)+os.Getenv("PATH"))
	for name, content := range map[string]string{
		"loop":    "#!/bin/sh\nwhile read x; do :; done\n",
		"env-run": "#!/usr/bin/env -S bash -e\nread x\n",
		"bare":    "read x\n",
		"whole":   "#!/bin/sh\nx=$(cat)\n",
		"job.pl":  "#!/usr/bin/perl\nread STDIN, $x, 10;\n",
		"python3": "#!/bin/sh\nread version <.python-version\n",
	} {
		if err := os.WriteFile(name, []byte(content), 0o700); err != nil {
			t.Fatal(err)
		}
	}

	for command, want := range map[string]bool{ // commas separate the arguments
		"./loop":                          true,
		"loop,--live":                     true,
		"./env-run":                       true,
		"sh,bare":                         true,
		"/bin/bash,-euo,pipefail,bare":    true,
		"bash,-o,pipefail,-ec,read x":     true,
		"bash,-c,-e,--,read x":            true,
		"env,A=1,timeout,5,./loop":        true,
		"nice,-n,5,dash,-c,read x":        true,
		"busybox,sh,bare":                 true,
		"sh,-c,cd . && exec ./loop --now": true,
		"sh,-c,gunzip | A=1 bash 'bare'":  true,
		"sh,-c,. ./bare":                  true,
		"./whole,loop":                    false,
		"sh,whole,bare":                   false,
		"sh,-c,cat loop,read":             false,
		"sh,-s,bare":                      false,
		"sh,-c":                           false,
		"sh,missing":                      false,
		"./job.pl":                        false,
		"perl,-e,read STDIN":              false,
		"python3,job.py":                  false,
		"env":                             false,
	} {
		if got := UsesShellRead(strings.Split(command, ",")); got != want {
			t.Errorf("%s: got %v, want %v", command, got, want)
		}
	}
}
