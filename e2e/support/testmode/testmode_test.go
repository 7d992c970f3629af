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
	got := repeatCommand(build, "TestKill/the_leader's_disk_(1)", 7, levelAll)
	want := `QSERVER_TEST_SEED=7 QSERVER_TEST_LEVEL=all go test -count=1 -race=true -tags=e2e qserver/e2e/system -run '^TestKill$/^the_leader'\''s_disk_\(1\)$'`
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
	name            string
	skipped, failed bool
}

func (v *verdict) Name() string          { return v.name }
func (v *verdict) Skipf(string, ...any)  { v.skipped = true }
func (v *verdict) Fatalf(string, ...any) { v.failed = true }

func TestLevels(t *testing.T) {
	for _, name := range []string{"test.short", "test.bench"} {
		defer flag.Set(name, flag.Lookup(name).Value.String())
	}

	for _, tt := range []struct {
		level, matrix, seed, shortFlag, benchFlag string
		short, integration                        bool
	}{
		{"", "", "", "false", "", true, false},
		{"", "", "117", "false", "", false, false},
		{"all", "", "", "false", "", false, false},
		{"integration", "", "", "false", "", false, true},
		{"integration", "", "", "true", "", true, false},
		{"", "1", "", "false", "", false, true},
		{"", "", "", "false", "Target", false, true},
	} {
		t.Setenv(levelVariable, tt.level)
		t.Setenv(MatrixVariable, tt.matrix)
		t.Setenv(seedVariable, tt.seed)
		flag.Set("test.short", tt.shortFlag)
		flag.Set("test.bench", tt.benchFlag)

		test := &verdict{TB: t}
		Integration(test, "root")
		if Short() != tt.short || test.skipped == tt.integration {
			t.Errorf("%+v: got short %v and integration %v", tt, Short(), !test.skipped)
		}
	}
}

func TestRepetitionsNeedTheSuffix(t *testing.T) {
	for name, want := range map[string]bool{"TestModel": true, "TestModel/Matrix": true, "TestModelMatrix/a": false} {
		divided, simulated := &verdict{TB: t, name: name}, &verdict{TB: t, name: name}
		Divide(divided, true)
		Simulation(simulated, 3, 2, 1)
		if divided.failed != want || simulated.failed != want {
			t.Errorf("%s: Divide fails: %v, Simulation fails: %v; want %v", name, divided.failed, simulated.failed, want)
		}
	}
}
