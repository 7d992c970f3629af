package testmode

import (
	"flag"
	"runtime/debug"
	"testing"
)

func TestParseSeed(t *testing.T) {
	for text, want := range map[string]uint64{"": 1, "7": 7, "4294967295": 4294967295, "4294967296": 0, "0": 0, "-1": 0, "random": 0} {
		if got, err := parseSeed(text); (err != nil) != (want == 0) || err == nil && got != want {
			t.Errorf("%q: got %d, %v; want %d (0: an error)", text, got, err, want)
		}
	}
}

func TestRepeatCommand(t *testing.T) {
	build := &debug.BuildInfo{Path: "qserver/e2e/system.test",
		Settings: []debug.BuildSetting{{Key: "-compiler", Value: "gc"}, {Key: "-race", Value: "true"}, {Key: "-tags", Value: "e2e"}}}
	got := repeatCommand(build, "TestKill/the_leader's_disk_(1)", 7)
	want := `QSERVER_TEST_SEED=7 go test -count=1 -race=true -tags=e2e qserver/e2e/system -run '^TestKill$/^the_leader'\''s_disk_\(1\)$'`
	if got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
	if own, ok := debug.ReadBuildInfo(); !ok || own.Path != "qserver/e2e/support/testmode.test" {
		t.Errorf("the test binary does not name its package: %v", own)
	}
}

// verdict records whether a test would have been skipped or failed.
type verdict struct {
	testing.TB
	skipped, failed bool
}

func (v *verdict) Skipf(string, ...any)  { v.skipped = true }
func (v *verdict) Fatalf(string, ...any) { v.failed = true }

func TestFullSize(t *testing.T) {
	defer flag.Set("test.bench", flag.Lookup("test.bench").Value.String())

	for _, tt := range []struct {
		variable, benchFlag string
		full                bool
	}{{"", "", false}, {"1", "", true}, {"", "Target", true}} {
		t.Setenv(fullVariable, tt.variable)
		flag.Set("test.bench", tt.benchFlag)

		test := &verdict{TB: t}
		NeedFull(test)
		if test.skipped == tt.full || Size(true, false) != (tt.full && !Race) {
			t.Errorf("%+v: NeedFull skips: %v, Size is full: %v", tt, test.skipped, Size(true, false))
		}
	}
}

func TestMissingToolFailsOnlyAStrictRun(t *testing.T) {
	for value, strict := range map[string]bool{"": false, "1": true} {
		t.Setenv(strictVariable, value)
		test := &verdict{TB: t}
		NotInstalled(test, "a program")
		if test.failed != strict || test.skipped == strict {
			t.Errorf("%s=%s: failed: %v, skipped: %v", strictVariable, value, test.failed, test.skipped)
		}
	}
}

func TestPlainPackageTestsNeedOnlyGo(t *testing.T) {
	t.Setenv(fullVariable, "")
	for value, strict := range map[string]bool{"": false, "1": true} {
		t.Setenv(strictVariable, value)
		test := &verdict{TB: t}
		NeedProgram(test, "go")
		if test.skipped == strict {
			t.Errorf("%s=%s: skipped: %v", strictVariable, value, test.skipped)
		}
	}
}
