package config

import (
	"slices"
	"testing"
)

func TestRepeatedJobLogMaskAddsNames(t *testing.T) {
	l, err := load(0, []string{"-job-log-mask", "a", "-job-log-mask", "b,c"}, []string{"QSERVER_JOB_LOG_MASK=overridden"})
	if err != nil {
		t.Fatal(err)
	}
	if !slices.Equal(l.config.JobLogMask, []string{"a", "b", "c"}) {
		t.Errorf("-job-log-mask a -job-log-mask b,c: got %q, want a, b and c", l.config.JobLogMask)
	}
}
