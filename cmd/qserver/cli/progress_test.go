package cli

import (
	"bytes"
	"testing"
	"time"
)

func TestProgress(t *testing.T) {
	var out bytes.Buffer
	now := time.Unix(1000, 0)
	p := &Progress{w: &out, now: func() time.Time { return now }, every: time.Second, last: now}
	for i := range int64(25) {
		p.Report("log", i<<20, 24<<20)
		now = now.Add(100 * time.Millisecond)
	}
	p.Report("copy", 3072, 0)
	want := "qserver: log: 41 %\nqserver: log: 83 %\n"
	if got := out.String(); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if got := ProgressText("copy", 3072, 0); got != "copy: 3072" {
		t.Errorf(`ProgressText("copy", 3072, 0) = %q, want "copy: 3072"`, got)
	}
}
