package jobcommand

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// TestSkipsUnendedLineInCode runs each script too, so that the shell confirms the expected result. The command work
// stands for the job.
func TestSkipsUnendedLineInCode(t *testing.T) {
	skipping := []string{
		`while read -r to; do work "$to"; done`,
		`while IFS= read -r to && [ -n "$to" ]; do work "$to"; done`,
		`while IFS=", " LC_ALL=C read a b; do work "$a"; done 2>&1 </dev/stdin`,
		"set -e\n\twhile \\\n read x # it's one line\ndo work $x; done",
		`cat | tr x y | sed s/x/y/ | while read x; do work $x; done`,
		`echo "job #1: $(while read x; do work $x; done)"`,
		`while :; do read x || break; work $x; done`,
		`read x || { echo none; exit 0; }; work $x`,
		`read x && work $x; echo done`,
		`if read x; then work $x; fi`,
		`if ! read x; then exit; fi; work $x`,
		`main() { while read x; do work $x; done; }; main "$@"`,
		`case a in b) ;; a) for i in 1; do while read x; do work $x; done; done ;; esac`,
		`eval 'while read x; do work $x; done'`,
		`env A=1 sh -c 'while read x; do work $x; done'`,
		"cat <<END\nit's\nEND\nwhile read x; do work $x; done",
		"# caf\xe9\nwhile read x; do work $x; done",
		`let() { :; }; while read x; do work $x; done`,
		`head -n 100 | /bin/cat "$@" | sed -e s/x/y/ -e s/y/x/ | while read x; do work $x; done`,
		`f=${1:-/dev/stdin}; while read x; do work $x; done <"$f"`,
		`exec 3<&0; while read x <&3; do work $x; done`,
		`b=$(cat); printf %s "$b" | while read x; do work $x; done`,
		`cat >copy; while read x; do work $x; done <copy`,
		`if read x; then work $x; else echo empty; fi`,
		`if false; then :; elif read x; then work $x; fi`,
		`while read x; do work $x || failed=1; done; if [ -n "$failed" ]; then exit 1; fi`,
		`LOG=log; N=5; tee -a "$LOG" | head -n "$N" | while read x; do work $x; done`,
		`in=${1:-/dev/stdin}; cat "$in" | while read x; do work $x; done`,
		`tmp=copy; cat - >"$tmp"; cat "$tmp" | while read x; do work $x; done`,
		`until ! read x; do work $x; done`,
		`read x && work $x || true`,
		`while read x; do work $x; done; echo "last: $x"`,
		`next() { read x; }; while next; do work $x; done`,
		`for i in $(while read x; do echo $x; done); do work $i; done`,
	}
	safe := []string{
		`read -r to; work "$to"`,
		`IFS=, read -r to rest || true; work "$to"`,
		`awk 1 | while read -r x; do work $x; done`, // as jq does, it ends each line
		`grep . | { while read x; do work $x; done; }`,
		`while read -r x || [ -n "$x" ]; do work $x; done`,
		`while read x; do work $x; done; if [ -n "$x" ]; then work $x; fi`,
		`while :; do read x || [ -n "$x" ] || break; work $x; done`,
		`while read x; do :; done </dev/null; work $(cat)`,
		`b=$(cat); exec </dev/null; while read x; do :; done; work $b`,
		`b=$(cat /dev/stdin); while read x; do :; done </etc/passwd; work $b`,
		`cd /etc; cat pass*d | while read x; do :; done; work $(cat)`,
		"cat >list <<END\na\nEND\nwhile read x; do :; done <list; work $(cat)",
		`ls / | tr a b | while read x; do :; done; work $(cat)`,
		`tail -n 1 /etc/passwd | while read x; do :; done; work $(cat)`,
		`to=$(cat); echo "$to" | while read x; do work $x; done`,
		"while read x; do work $x; done <<END\n$(cat)\nEND",
		`each() { while read x; do work $x; done; }; awk 1 | each`,
		`echo 'a; while read x; do :; done'; work $(cat)`,
		"cat <<'END'\nwhile read x; do :; done\nEND\n# while read x; do :; done\nwork $(cat)",
		`set -e; read -r to || true; work "$to"`,
	}

	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "work"), []byte("#!/bin/sh\necho \"<$1>\"\n"), 0o700); err != nil {
		t.Fatal(err)
	}

	for _, code := range slices.Concat(skipping, safe) {
		want := slices.Contains(skipping, code)
		if got := SkipsUnendedLine([]string{"sh", "-c", code}); got != want {
			t.Errorf("sh -c %q: got %v, want %v", code, got, want)
		}

		shell := exec.Command("sh", "-c", code)
		shell.Env = []string{"PATH=" + dir + ":/bin:/usr/bin"}
		shell.Dir = dir
		shell.Stdin = strings.NewReader("job")
		output, err := shell.Output()
		if skipped := err == nil && !strings.Contains(string(output), "<job>"); skipped != want {
			t.Errorf("sh -c %q printed %q with error %v, want a skipped body: %v", code, output, err, want)
		}
	}
}

func TestSkipsUnendedLineInBash(t *testing.T) {
	for code, want := range map[string]bool{
		`function main { a=(1 2); while IFS=$'\t' read -ra f; do :; done; }; [[ $1 =~ (a|b) ]]; main`: true,
		`while read -r x; do :; done < <(jq -r '.[]')`:                                                false,
		`while read -r x; do :; done <<<"$(cat)"`:                                                     false,
		`while read -rd '' x; do :; done`:                                                             true,
		`while read -r x; do :; done < <(tr -d '\r')`:                                                 true,
		`for f (a b) { while read x; do :; done }`:                                                    true,
		`set -Eeuo pipefail; read -r x; echo "$x"`:                                                    true,
		"#!/bin/bash -e\nread -r x":                                                                   true,
		`jq -j .to | while read -r x; do :; done`:                                                     true,
		`while read -u 3 x; do :; done 3<list`:                                                        false,
	} {
		if got := SkipsUnendedLine([]string{"bash", "-c", code}); got != want {
			t.Errorf("bash -c %q: got %v, want %v", code, got, want)
		}
	}
}

// FuzzSkipsUnendedLine checks that no code causes a panic or an endless loop.
func FuzzSkipsUnendedLine(f *testing.F) {
	const code = "f() { f; }; function g { case $(a `b`) in (x) if ! read; then :; fi;; esac; } <<E\n\"\nE\nf | g && \\\n'${"
	for i := range code {
		f.Add(code[:i])
		f.Add(code[i:])
	}
	f.Fuzz(func(_ *testing.T, code string) { SkipsUnendedLine([]string{"sh", "-c", code}) })
}

func TestSkipsUnendedLineInCommand(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	t.Setenv("PATH", dir+string(os.PathListSeparator)+os.Getenv("PATH"))
	for name, content := range map[string]string{
		"loop":    "#!/bin/sh\nwhile read x; do :; done\n",
		"env-run": "#!/usr/bin/env -S bash -e\nread x || exit 0\n",
		"bare":    "read x || exit 0\n",
		"lib":     "each() { while read x; do :; done; }\n",
		"whole":   "#!/bin/sh\nx=$(cat)\n",
		"job.pl":  "#!/usr/bin/perl\nread STDIN, $x, 10;\n",
		"python3": "#!/bin/sh\nread version || exit 0\n",
	} {
		if err := os.WriteFile(name, []byte(content), 0o700); err != nil {
			t.Fatal(err)
		}
	}

	for command, want := range map[string]bool{ // commas separate the arguments
		"./loop":                                true,
		"loop,--live":                           true,
		"./env-run":                             true,
		"sh,bare":                               true,
		"/bin/bash,-euo,pipefail,bare":          true,
		"bash,-o,pipefail,-ec,read x || exit 0": true,
		"bash,-c,-e,--,read x || exit 0":        true,
		"env,A=1,timeout,5,./loop":              true,
		"nice,-n,5,dash,-c,read x || exit 0":    true,
		"busybox,sh,bare":                       true,
		"sh,-c,cd . && exec ./loop --now":       true,
		"sh,-c,gunzip | A=1 bash 'bare'":        true,
		"sh,-c,. ./lib; each":                   true,
		"sh,-c,. ./bare":                        true,
		"sh,-c,jq -r .to | ./loop":              false,
		"./whole,loop":                          false,
		"sh,whole,bare":                         false,
		"sh,-c,cat loop,read":                   false,
		"sh,-s,bare":                            false,
		"sh,-c":                                 false,
		"sh,missing":                            false,
		"./job.pl":                              false,
		"perl,-e,read STDIN":                    false,
		"python3,job.py":                        false,
		"env":                                   false,
	} {
		if got := SkipsUnendedLine(strings.Split(command, ",")); got != want {
			t.Errorf("%s: got %v, want %v", command, got, want)
		}
	}
}
