package joblog

import (
	"strings"
	"testing"
)

func TestPrefilterPassesPythonConstants(t *testing.T) {
	const text = "null, true, false"
	entry := line(strings.Repeat(" ", timeEnd) + "args: [None, True, False]")

	p := newPrefilter(text, false)
	if !p.passes(entry) {
		t.Errorf("the prefilter for %q rejected %q, want it to pass", text, entry)
	}
}
