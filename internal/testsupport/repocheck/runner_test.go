package repocheck

import (
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// stubGo records each run of tests, leaves a file behind, and reports $EVENTS as the result of the run under the race detector,
// or with -short. Like go test, it exits with 1 after a failure. $STATUS is its exit status otherwise. staticcheck reports $FINDING.
const stubGo = `#!/bin/sh
case "$1 $2 $3" in
'env GOCACHE '*) echo "$PWD/cache" ;;
'list ./... ') printf 'qserver/%s\n' admin storage/queue ;;
'run honnef.co/go/tools/cmd/staticcheck '*) [ -z "$FINDING" ] || { echo "$FINDING"; exit 1; } ;;
'run gotest.tools/gotestsum --format')
	echo "${QSERVER_TEST_MATRIX:+matrix }go-only=$QSERVER_TEST_GO_ONLY $*" | sed 's/ run .* -timeout [0-9]*m//' >>calls
	touch "$TMPDIR/leftover"
	while [ "$1" != --jsonfile ]; do shift; done
	case "$*" in *-race* | *-short*' ./...')
		printf %s "$EVENTS" >"$2"
		echo 'output of go test' >&2
		case $EVENTS in *'"Action":"fail"'*) exit 1 ;; *) exit "${STATUS:-0}" ;; esac
	esac ;;
esac`

// stubInstaller lacks $ABSENT, and cannot install it.
const stubInstaller = `#!/bin/sh
[ "$1" = -n ] || echo install >>calls
[ -z "$ABSENT" ] || { echo "not installed: $ABSENT"; exit 1; }`

// runStubbed runs a command in a copy of the test scripts that has stubs for Go, the linters and the installer. It returns the
// output with the exit status, and the calls that the stubs recorded.
func runStubbed(t *testing.T, command string, env ...string) (output, calls string) {
	t.Helper()
	dir, tmp := t.TempDir(), t.TempDir()
	files := map[string]string{
		"bin/go": stubGo, "bin/gofmt": "#!/bin/sh\n", "scripts/lint/run": "#!/bin/sh\n", "scripts/install-test-tools": stubInstaller, "calls": "",
		"scripts/integration-tests":   "# comment\nstorage TestA TestB\n\ne2e/workers *\n",
		"scripts/matrix-tests":        "# comment\nsimulations storage TestModel\nreleases e2e/compat TestOld TestOlder\n",
		"scripts/sequential-packages": "# comment\nstorage/queue\n",
		"e2e/workers/a_test.go":       "func TestMain(\nfunc TestW(\n",
	}
	for _, name := range []string{".ci/run", "scripts/test", "scripts/test-env", "scripts/test-summary.awk"} {
		files[name] = read(t, name)
	}
	for name, text := range files {
		name = filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, []byte(text), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	cmd := exec.Command("bash", "-c", command+`; echo "exit $?"`)
	cmd.Dir, cmd.Env = dir, append(env, "HOME="+dir, "TMPDIR="+tmp, "PATH="+dir+"/bin:"+os.Getenv("PATH"))
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	left, err := os.ReadDir(tmp)
	if err != nil {
		t.Fatal(err)
	}
	for _, entry := range left {
		if !strings.HasSuffix(string(out), "exit 1\n") || !strings.Contains(string(out), "Full output: "+filepath.Join(tmp, entry.Name())) {
			t.Errorf("%s left %s behind", command, entry.Name())
		}
	}
	recorded, err := os.ReadFile(filepath.Join(dir, "calls"))
	if err != nil {
		t.Fatal(err)
	}
	return string(out), string(recorded)
}

// events returns the variable that makes stubGo report one test of storage.
func events(action string, output ...string) string {
	const event = `{"Action":%q,"Package":"qserver/storage","Test":"TestA"%s}` + "\n"
	var text strings.Builder
	for _, line := range output {
		fmt.Fprintf(&text, event, "output", fmt.Sprintf(`,"Output":%q`, line+"\n"))
	}
	return "EVENTS=" + text.String() + fmt.Sprintf(event, action, "")
}

func wantParts(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("no %q in:\n%s", part, text)
		}
	}
}

func TestRunnerDefaultsToReducedTests(t *testing.T) {
	out, calls := runStubbed(t, "scripts/test", "CI=true", "ABSENT=php", events("skip", "a_test.go:1: it is slow: run without -short"))
	wantParts(t, calls, "go-only=1 -skip ^(TestA|TestB)$ -short", "|TestKill|", "-tags e2e -short")
	wantParts(t, out, "(scripts/test all)", " 0 failed, 1 skipped\nexit 0")
	if strings.Count(calls, "\n") != 2 || strings.Contains(calls, "-race") {
		t.Errorf("want two runs without the race detector, got:\n%s", calls)
	}
	for _, command := range []string{"scripts/test", "scripts/test all"} {
		out, _ = runStubbed(t, command, "CI=true", events("skip", "a_test.go:1: no git history"))
		wantParts(t, out, " 1 failed, 0 skipped\nexit 1")
	}
}

func TestRunnerArguments(t *testing.T) {
	for _, tt := range []struct{ args, output, calls string }{
		{"-short", "ok    staticcheck", " -short "},
		{"-short e2e", "SKIP  e2e: run without -short", ""},
		{"tests", "exit 0", " -race "},
		{"all e2e", "exit 0", " ./e2e/..."},
		{"smoke", "exit 0", " ./e2e/system"},
		{"portable", "exit 0", "-run ^(TestA|TestB)$ -tags portable"},
		{"matrix simulations", "exit 0", "matrix go-only= -run ^(TestModel)$ "},
		{"matrix releases", "exit 0", "matrix go-only= -run ^(TestOld|TestOlder)$ -tags e2e"},
		{"matrix vet", "vet is not a part of the matrix", ""},
		{"all matrix", "exit 64", ""},
		{"-help", "exit 0", ""},
		{"all integration", "exit 64", ""},
		{"-short integration", "exit 64", ""},
		{"everything", "exit 64", ""},
	} {
		out, calls := runStubbed(t, "scripts/test "+tt.args)
		wantParts(t, out, tt.output)
		wantParts(t, calls, tt.calls)
	}
}

// go test passes if its pattern matches nothing, so a renamed test would silently leave the smoke layer.
func TestSmokeTestsExist(t *testing.T) {
	_, list, _ := strings.Cut(read(t, "scripts/test"), "smoke_tests='")
	list, _, _ = strings.Cut(list, "'")
	tests := testsByPackage(t)
	for line := range strings.SplitSeq(list, "\n") {
		if pkg, name, _ := strings.Cut(strings.TrimPrefix(line, "./"), " "); !slices.Contains(tests[pkg], name) {
			t.Errorf("%q is not a test: update smoke_tests in scripts/test", line)
		}
	}
}

// The test disks are exempt, because the portable layer needs them.
func TestPortableTagSelectsEveryOtherFile(t *testing.T) {
	err := fs.WalkDir(repo, ".", func(name string, _ fs.DirEntry, err error) error {
		exempt := strings.Contains(name, "/testdisk/") || strings.Contains(name, "/loopfs/")
		if strings.HasSuffix(name, "_other.go") && !exempt && !strings.HasPrefix(read(t, name), "//go:build !linux || portable\n") {
			t.Errorf("no test executes %s: give it the constraint !linux || portable", name)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestRunnerSplitsTheTests(t *testing.T) {
	out, calls := runStubbed(t, "scripts/test all", "CI=true", "ABSENT=php", events("pass", "testmode: reduced TestModel"))
	wantParts(t, calls, "go-only=1 -skip ^(TestA|TestB)$ -race", "-run ^(TestModel)$ -shuffle=on -p 3 ./storage\n", "go-only=1 -skip ^(TestW)$ -tags e2e")
	wantParts(t, out, "3 tests that need other programs or root: run scripts/test integration\n", " 0 failed, 0 skipped\nexit 0")
	if !regexp.MustCompile(`(?m)-race .* \./admin$`).MatchString(calls) || !strings.Contains(calls, "$ -shuffle=on ./storage/queue\n") {
		t.Errorf("want the race detector for every package except the sequential one, got:\n%s", calls)
	}
	if strings.Contains(calls, "install") {
		t.Error("scripts/test all installs tools")
	}
	_, calls = runStubbed(t, "scripts/test integration", events("pass", "testmode: reduced Test.*"))
	wantParts(t, calls, "go-only= -run ^(TestA|TestB)$ -race", "-run ^(TestA|TestB)$ ./storage\n", "go-only= -run ^(TestW)$ -tags e2e", " ./e2e/workers\n")
}

func TestRunnerReportsBackgroundLayers(t *testing.T) {
	out, _ := runStubbed(t, "scripts/test all", "FINDING=a.go:1: unused")
	wantParts(t, out, "a.go:1: unused\nFAIL  staticcheck\n", "ok    vet for ", " 1 failed, 0 skipped\nexit 1")
	if !regexp.MustCompile(`(?m)^time  staticcheck +\d+ s, CPU +\d+ s, in the background$`).MatchString(out) {
		t.Errorf("the time of staticcheck is missing:\n%s", out)
	}
}

func TestRunnerFailsIfALayerIsKilled(t *testing.T) {
	out, _ := runStubbed(t, `echo 'kill -9 $PPID' >>scripts/lint/run; scripts/test integration`)
	wantParts(t, out, "FAIL  lint: the layer ended without a result", " 1 failed, 0 skipped\nexit 1")
}

func TestRunnerInstallsOnlyWithConsent(t *testing.T) {
	for _, tt := range []struct {
		ci, absent, want string
		installs         bool
	}{
		{"", "php", "0 failed, 1 skipped\nexit 0", false},
		{"true", "php environment:newest", "1 failed, 1 skipped\nexit 1", true},
		{"true", "environment:stable", "1 failed, 0 skipped\nexit 1", true},
		{"true", "environment:newest environment:experimental", "0 failed, 2 skipped\nexit 0", true},
	} {
		out, calls := runStubbed(t, "yes | scripts/test integration clients", "CI="+tt.ci, "ABSENT="+tt.absent)
		wantParts(t, out, "not installed: "+tt.absent, "Did not run:\n", tt.want)
		if strings.Contains(calls, "install") != tt.installs {
			t.Errorf("CI=%s: the calls are %q", tt.ci, calls)
		}
	}
}

func TestRunnerReportsSkipsAndRetries(t *testing.T) {
	const passes, fails = "0 failed, 1 skipped\nexit 0", "1 failed, 0 skipped\nexit 1"
	for _, tt := range []struct{ ci, reason, line, end string }{
		{"", `"php" is not installed`, `storage: "php" is not installed`, passes},
		{"true", "root is needed to mount", "FAIL  storage: root is needed to mount", fails},
		{"true", "the stable environment is not installed", "FAIL  storage: the stable", fails},
		{"true", "the newest environment is not installed: run it", "      storage: the newest", passes},
		{"true", "symfony-stable lacks bulk enqueue: it sends one message at a time", "Skipped by design: 1", passes},
		{"true", "it is slow: run without -short and -race", "Skipped by design: 1", passes},
	} {
		skip := events("skip", "RETRY: TestA: an election", "    a_test.go:1: seed 1", "    a_test.go:2: "+tt.reason, "--- SKIP: TestA (0.00s)")
		out, _ := runStubbed(t, "scripts/test integration tests", "CI="+tt.ci, skip)
		wantParts(t, out, "RETRY storage TestA: an election\n", tt.line, tt.end)
	}
}

func TestRunnerLeavesOnlyListedRepetitionsToTheMatrix(t *testing.T) {
	skip := events("skip", "    a_test.go:1: a repetition: set QSERVER_TEST_MATRIX=1 to run it")
	out, _ := runStubbed(t, "scripts/test short", "CI=true", skip)
	wantParts(t, out, "FAIL  storage TestA has repetitions: add it to scripts/matrix-tests", " 1 failed, 1 skipped\nexit 1")
	out, _ = runStubbed(t, "echo simulations storage TestA >>scripts/matrix-tests; scripts/test short", "CI=true", skip)
	wantParts(t, out, "1 repetitions: run scripts/test matrix", " 0 failed, 1 skipped\nexit 0")
}

func TestRunnerInCIRunsAndCountsAllCommands(t *testing.T) {
	out, _ := runStubbed(t, ".ci/run", events("fail"))
	wantParts(t, out, "\n4 passed, 1 failed", "10 passed, 1 failed", "12 passed, 1 failed", "\n26 passed, 3 failed, 0 skipped\nexit 1")
	if !regexp.MustCompile(`--- all commands\n(FAIL  storage TestA .*\nFull output: .*\n){3}.*\nexit 1\n$`).MatchString(out) {
		t.Errorf("the run does not end with its failures:\n%s", out)
	}
	for _, layer := range []string{"default +short", "all +tests", "integration +e2e"} {
		if !regexp.MustCompile(`(?m)^` + layer + ` +\d+ s, CPU +\d+ s$`).MatchString(out) {
			t.Errorf("the time of %s is missing:\n%s", layer, out)
		}
	}
	out, _ = runStubbed(t, "echo 'exit 2' >scripts/test; .ci/run")
	wantParts(t, out, "FAIL  integration: the command ended without a result\n0 passed, 3 failed, 0 skipped\nexit 1")
}

// Each file in testdata/failures is the output of go test -json, shortened, for a module whose tests fail in that way.
func TestRunnerNamesEachFailureOnce(t *testing.T) {
	for name, failures := range map[string][]string{
		"subtests":  {"subtests TestA/x/y", "subtests TestA/z", "subtests TestAB"},
		"panic":     {"panic TestA/x"},
		"goroutine": {"goroutine TestA/x: panic: oops"},
		"timeout":   {"timeout TestA", "timeout TestB: panic: test timed out after 2s"},
		"exit":      {"exit: the test program failed"},
		"build":     {"build: build failed"},
		"nothing":   {"go test: exit status 2"},
	} {
		t.Run(name, func(t *testing.T) {
			recorded := read(t, "internal/testsupport/repocheck/testdata/failures/"+name+".jsonl")
			out, _ := runStubbed(t, "scripts/test short", "EVENTS="+recorded, "STATUS=2")
			lines := "\nFAIL  " + strings.Join(failures, " [short]\nFAIL  ") + " [short]\n"
			end := fmt.Sprintf(`%sFull output: (.*)\n\d+ passed, %d failed, 0 skipped\nexit 1\n$`, regexp.QuoteMeta(lines), len(failures))
			match := regexp.MustCompile(end).FindStringSubmatch(out)
			if match == nil {
				t.Fatalf("the output does not end with %s:\n%s", end, out)
			}
			for file, want := range map[string]string{"output.txt": strings.TrimSuffix(out, "exit 1\n"), "tests.json": recorded} {
				if got, err := os.ReadFile(filepath.Join(filepath.Dir(match[1]), file)); err != nil || string(got) != want {
					t.Errorf("%s: %v\n%s\nwant:\n%s", file, err, got, want)
				}
			}
		})
	}
}

func TestRunnerCleansUpWhenItsReaderIsGone(t *testing.T) {
	runStubbed(t, "scripts/test 2>&1 | true")
}
