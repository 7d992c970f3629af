package repocheck

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// stubGo records each run of tests, leaves a file behind, reports $EVENTS, and exits with $STATUS. staticcheck reports $FINDING.
const stubGo = `#!/bin/sh
case "$1 $2" in
'env CGO_ENABLED') echo "${CGO_ENABLED:-1}" ;;
'list ./storage') printf 'qserver/%s\n' storage replication admin ;;
'list ./replication/cluster') echo qserver/replication ;;
'list -tags') printf 'qserver/e2e/%s\n' clients dashboard install support/harness system workers ;;
'run scripts/leveled.go') printf '%s\n' './storage TestModelMatrix' './storage FuzzLog' './admin TestLarge' ;;
*/staticcheck) [ -z "$FINDING" ] || { echo "$FINDING"; exit 1; } ;;
*/gotestsum)
	echo "$TMPDIR ${QSERVER_TEST_MATRIX:+matrix }$QSERVER_TEST_LEVEL $*" | sed 's/ run .* -timeout 35m//' >>calls
	touch "$TMPDIR/leftover"
	while [ "$1" != --jsonfile ]; do shift; done
	printf %s "$EVENTS" >"$2"
	exit "${STATUS:-0}"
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
		"replication/a_test.go":          "func TestStream(\ntestdisk.Small(\n",
		"cmd/qserver/server/a_test.go":   "",
		"storage/a_test.go":              "func TestModelMatrix(\nfunc TestPut(\n",
		"storage/b_test.go":              "func TestStress(\n\tgo work()\nfunc FuzzLog(\n",
		"storage/batches_test.go":        "func TestBatch(\n",
		"storage/stopped_queues_test.go": "func TestStop(\n",
		"admin/revocation_test.go":       "func TestRevoke(\n",
		"e2e/system/a_test.go":           "func TestKillSmoke(\nfunc TestOldMatrix(\nfunc TestOther(\n",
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
		if kept, err := os.ReadFile(filepath.Join(tmp, entry.Name(), "output.txt")); !strings.Contains(string(kept), "\nFAIL  ") {
			t.Errorf("%s kept the output %q, %v; want its failure", command, kept, err)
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

func TestRunnerSelectsTests(t *testing.T) {
	const prolonged = `\S+\|OverTLS\)\$`
	const race = `all -race .* -skip ` + prolonged + ` -shuffle=on -p 1 ./replication ./protocol/memcache .*\n` +
		`\S+ all -run \^\(FuzzLog\|TestBatch\|TestRevoke\|TestStop\|TestStress\)\$ -race .* ./admin ./storage`
	const short, shuffledShort = `short -p \d+ [^-]* \./\.\.\.`, `short -shuffle=on -p \d+ [^-]* \./\.\.\.`
	const smoke = `all -run \^\(TestKillSmoke\)\$ .* -short .* ./e2e/system`
	const matrix = `integration -tags portable .*\n\S+ matrix integration -run `

	// These run beside others, so their calls have no fixed place.
	const raceCluster = `all -race .* -skip ` + prolonged + ` -shuffle=on ./replication/cluster`
	const workers, portableProtocol = ` -tags e2e .* -parallel 8 ./e2e/workers`, `integration -tags portable .*=1 ./protocol/memcache`
	const otherE2E = ` -tags e2e .* -p 1 qserver/e2e/clients qserver/e2e/dashboard qserver/e2e/install`

	for command, tt := range map[string]struct{ inOrder, beside []string }{
		"scripts/test": {inOrder: []string{short, smoke}},
		"scripts/test all": {
			inOrder: []string{race, `all -shuffle.* \./\.\.\.`, `all .* ./e2e/system ./e2e/compat`, "all" + otherE2E},
			beside:  []string{raceCluster, "all" + workers},
		},
		"scripts/test release": {inOrder: []string{matrix + `\^\(TestModelMatrix\|TestOldMatrix\)\$ .* ./storage ./e2e/system`,
			`all .* 4 qserver/e2e/clients qserver/e2e/dashboard qserver/e2e/install qserver/e2e/system qserver/e2e/workers`,
			`integration -race .* 3 qserver/storage qserver/admin`, `integration -race .* -run ` + prolonged + ` ./replication/cluster .*`,
			`integration -run \^\(TestStream\)\$ -race .*`,
			`integration .* ./e2e/install`}},
		"QSERVER_TEST_MATRIX=1 .ci/run": {
			inOrder: []string{shuffledShort, smoke, race,
				`integration -run \^\(FuzzLog\|TestLarge\|TestModelMatrix\)\$ -shuffle=on -p 3 ./storage ./admin`,
				`integration -tags portable .* ./bench`, `integration -run \^\(TestStream\)\$ -tags portable .*`,
				`integration .* ./e2e/system ./e2e/compat`, "integration" + otherE2E},
			beside: []string{raceCluster, portableProtocol, "integration" + workers},
		},
	} {
		out, calls := runStubbed(t, command)
		wantParts(t, out, " 0 failed, 0 skipped\nexit 0")

		rest := strings.ReplaceAll("\n"+calls, "\ninstall\n", "\n")[1:]
		for _, run := range tt.beside {
			call := regexp.MustCompile(`(?m)^\S+ ` + run + "\n")
			if len(call.FindAllString(rest, -1)) != 1 {
				t.Errorf("%s ran:\n%s\nwant once: %s", command, calls, run)
			}
			rest = call.ReplaceAllString(rest, "")
		}

		want := `^\S+ ` + strings.Join(tt.inOrder, "\n\\S+ ") + "\n$"
		if !regexp.MustCompile(want).MatchString(rest) {
			t.Errorf("%s ran:\n%s\nwant:\n%s", command, calls, want)
		}
	}
}

// CI runs a test at normal size only if scripts/leveled.go lists it.
func TestLeveledListsTheTestsThatTheLevelAffects(t *testing.T) {
	const source = `package a

var rounds = testmode.Size(60, 8)

type rig struct{}
type reader struct{}

func (rig) fill()    { _ = rounds }
func (reader) Read() { testmode.Short() }

func TestDirectly(t *testing.T)        { testmode.SkipIfShort(t, "") }
func TestThroughMethod(t *testing.T)   { rig{}.fill() }
func TestThroughInterface(*testing.T)  { io.ReadAll(reader{}) }
func TestThroughSupport(t *testing.T)  { testdisk.Small(t) }
func FuzzWithTool(*testing.F)          { exec.LookPath("zsh") }
func TestPlain(*testing.T)             { fill := rig{}; os.Stat(fill).Size() }
func TestRandom(t *testing.T)          { testmode.Rand(t) }
`
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "a_test.go"), []byte(source), 0o600); err != nil {
		t.Fatal(err)
	}
	read(t, "scripts/leveled.go") // so that a change invalidates the test cache

	cmd := exec.Command("go", "run", "scripts/leveled.go", dir)
	cmd.Dir = "../../.."
	out, err := cmd.CombinedOutput()
	want := "TestDirectly\nTestThroughMethod\nTestThroughInterface\nTestThroughSupport\nFuzzWithTool\n"
	if got := strings.ReplaceAll(string(out), dir+" ", ""); err != nil || got != want {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
}

func TestRunnerKeepsTheTestCacheValid(t *testing.T) {
	_, calls := runStubbed(t, "scripts/test short; scripts/test short")
	if first, second, _ := strings.Cut(calls, "\n"); first+"\n" != second {
		t.Errorf("the runs differ in TMPDIR or their flags:\n%s", calls)
	}
}

func TestRunnerVerdicts(t *testing.T) {
	const skips, fails = "0 failed, 1 skipped\nexit 0", "1 failed, 0 skipped\nexit 1"
	skip := func(reason string) string {
		return events("skip", "  a.go:1: seed 1", "  a.go:2: "+reason, "--- SKIP: TestA")
	}

	for _, tt := range []struct{ command, env, line, end string }{
		{"scripts/test tests", skip(`"php" is missing`), `SKIP  qserver/storage: "php" is missing`, skips},
		{"CI=true scripts/test tests", skip("root is needed"), "FAIL  skipped: qserver/storage: root is needed", fails},
		{"scripts/test release files", skip("the stable environment is not installed"), "FAIL  skipped: ", fails},
		{"CI=true scripts/test tests", skip("the newest environment is not installed: run it"), "SKIP  ", skips},
		{"CI=true scripts/test tests", skip("symfony lacks bulk enqueue: it sends one at a time"), "", skips},
		{"CI=true scripts/test tests", skip("left out: it is slow"), "", skips},
		{"CI=true scripts/test tests", skip("unavailable: no seccomp"), "SKIP  qserver/storage: unavailable: no seccomp\n", skips},
		{"scripts/test release files", skip("unavailable: no seccomp"), "FAIL  skipped: qserver/storage: unavailable: no seccomp\n", fails},
		{"scripts/test release files", skip("not applicable: Symfony 6.4 cannot skip"), "", skips},
		{"scripts/test race", skip("unavailable: no seccomp"), "SKIP  qserver/storage: unavailable: no seccomp (3 tests)\n", "exit 0"},
		{".ci/run | sed -n '/^--- all commands/,$p'", skip("unavailable: no seccomp"), "unavailable: no seccomp (", " 0 failed, "},
		{"CI=true scripts/test tests", events("skip"), "FAIL  skipped: ", fails},
		{"CI=true scripts/test race", "CGO_ENABLED=0", "needs a C compiler", fails},
		{"CI=true scripts/test lint", "ABSENT=php environment:newest", "FAIL  skipped: php", "1 failed, 1 skipped\nexit 1"},
		{"scripts/test tests", events("pass", "RETRY: TestA: an election"), "RETRY qserver/storage TestA: an election\n", "exit 0"},
		{"scripts/test tests", events("fail"), "FAIL  qserver/storage TestA\n", fails},
		{"scripts/test tests", "STATUS=2", "FAIL  go test in the step tests", fails},
		{"scripts/test race", events("fail"), "", " 3 failed, 0 skipped\nexit 1"},
		{"scripts/test race", "STATUS=2", "", " 3 failed, 0 skipped\nexit 1"},
		{"scripts/test static", "FINDING=a.go:1: unused", "a.go:1: unused\nFAIL  staticcheck\n", fails},
		{"scripts/test sweep", skip("unavailable: no seccomp"), "FAIL  the sweep did not run", "exit 1"},
		{"rm e2e/system/*; scripts/test smoke", "", "FAIL  the step smoke selects no test", fails},
		{"echo 'kill -9 $PPID' >>scripts/lint/run; scripts/test lint", "", "FAIL  the step lint ended without a result", fails},
		{".ci/run", events("fail"), "time  e2e: ", " 12 failed, 0 skipped\nexit 1"},
		{"echo 'exit 2' >scripts/test; .ci/run", "", "FAIL  integration: the command ended", "3 failed, 0 skipped\nexit 1"},
		{"scripts/test all integration", "", "integration is not a step", "exit 64"},
		{"scripts/test 2>&1 | true", "", "", "exit 0"}, // runStubbed checks that it cleans up
	} {
		out, _ := runStubbed(t, tt.command, tt.env)
		wantParts(t, out, tt.line, tt.end)
	}
}

func TestRunnerInstallsOnlyWithConsent(t *testing.T) {
	for command, want := range map[string]bool{
		"yes | scripts/test lint": false, "CI=true scripts/test all": false, "CI=true scripts/test lint": true,
	} {
		if _, calls := runStubbed(t, command, "ABSENT=php"); strings.HasPrefix(calls, "install") != want {
			t.Errorf("%s: the calls are %q; want an installation: %v", command, calls, want)
		}
	}
}
