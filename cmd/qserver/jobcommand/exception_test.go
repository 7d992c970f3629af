package jobcommand

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"qserver/e2e/support/testmode"
)

func TestUncaughtExceptions(t *testing.T) {
	const (
		node   = "node job.js"
		php    = "php -n -d display_errors=stderr job.php"
		phpLog = "php -n -d log_errors=1 job.php"
		ruby   = "ruby job.rb"
		java   = "java Job.java"
	)
	for _, tt := range []struct{ name, command, source, want string }{
		{"Node cause", node, `throw new TypeError("boom\nmore", {cause: new Error("inner")})`, "TypeError: boom"},
		{"Node string", node, `console.error(new Error("handled")); throw "boom"`, "boom"},
		{"Node object", node, `throw {reason: "boom", text: "x".repeat(5000)}`, "{ reason: 'boom',"},
		{"Node promise", node, `require("fs").promises.readFile("missing")`, "ENOENT: no such file"},
		{"Node event", node, `require("fs").createReadStream("missing")`, "ENOENT: no such file"},
		{"Node JSON", node, `JSON.parse("")`, "SyntaxError: Unexpected end"},
		{"Node minified", node, strings.Repeat("0;", 5000) + `throw new Error("boom")`, "Error: boom"},
		{"PHP cause", php, `<?php throw new LogicException("boom\nmore", 0, new Error("inner"));`, "LogicException: boom"},
		{"PHP deep", phpLog, `<?php function f($n) { $n ? f($n - 1) : throw new Error("boom"); } f(200);`, "Error: boom"},
		{"Ruby cause", ruby, `def f; raise "inner"; rescue; raise IOError, "boom\nmore"; end; f`, "boom (IOError)"},
		{"Ruby deep", ruby, `def f(n) = n > 0 ? f(n - 1) : raise("boom"); f(200)`, "boom (RuntimeError)"},
		{"Ruby suggestion", ruby, `"a".lenght`, "(NoMethodError)"},
		{"Java deep cause", java, `class Job {
			public static void main(String[] args) { new Error("handled").printStackTrace(); f(900); }
			static void f(int n) {
				if (n == 0) throw new IllegalStateException("boom\nmore", new Error("inner"));
				f(n - 1);
			}
		}`, "java.lang.IllegalStateException: boom"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if tt.command == java {
				testmode.NeedFull(t)
			}
			report := stderrOf(t, strings.Fields(tt.command), tt.source)
			var output tail
			wantListed := func(printed, want string) {
				t.Helper()
				output.add([]byte(printed))
				if got, _, _ := strings.Cut(output.summary(), "\n"); !strings.Contains(got, want) {
					t.Errorf("%.500q is listed under %.200q, want %q", printed, got, want)
				}
			}

			wantListed("starting\n"+report, tt.want)
			wantListed("the fallback failed too\n", "the fallback failed too")
		})
	}
}

// stderrOf runs a command that fails, after saving source as the file that its last word names.
func stderrOf(t *testing.T, command []string, source string) string {
	cmd := exec.Command(testmode.NeedProgram(t, command[0]), command[1:]...)
	cmd.Dir = t.TempDir()
	if err := os.WriteFile(filepath.Join(cmd.Dir, command[len(command)-1]), []byte(source), 0o600); err != nil {
		t.Fatal(err)
	}

	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	if err := cmd.Run(); err == nil {
		t.Fatalf("%v succeeded with %q, want an exception", command, source)
	}
	return stderr.String()
}
