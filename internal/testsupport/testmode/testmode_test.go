package testmode

import (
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
	got := repeatCommand(build, "TestKill/the_leader's_disk_(1)", 7, true)
	want := `QSERVER_TEST_SEED=7 go test -count=1 -race=true -tags=e2e -short qserver/e2e/system -run '^TestKill$/^the_leader'\''s_disk_\(1\)$'`
	if got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
	if own, ok := debug.ReadBuildInfo(); !ok || own.Path != "qserver/internal/testsupport/testmode.test" {
		t.Errorf("the test binary does not name its package: %v", own)
	}
}

func TestCallingTest(t *testing.T) {
	t.Run("subtest", func(t *testing.T) {
		if got := callingTest(); got != "TestCallingTest" {
			t.Errorf("got %q, want the top-level test", got)
		}
	})
	result := make(chan string)
	go sendCallingTest(result)
	if got := <-result; got != "Test.*" {
		t.Errorf("without a test on the stack: got %q, want a pattern for all tests", got)
	}
}

func sendCallingTest(to chan<- string) { to <- callingTest() }
