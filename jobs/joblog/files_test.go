package joblog

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"qserver/internal/apitypes"
)

func TestUnreadableStateIsNoGap(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "job-log")
	first := start(t, Options{Dir: dir})
	add(first, "mail", 1, "job")
	first.Close(t.Context())

	// Reads of a file that is open only for writing fail.
	w := newWriter(first.opts)
	must(t, w.loadFiles())
	writeOnly, err := openFile(dir, stateName, os.O_WRONLY)
	must(t, err)
	w.stateFile = writeOnly
	if err := w.loadState(); err == nil {
		t.Error("loadState returned no error")
	}
	w.unlockDir()

	must(t, w.open())
	defer w.unlockDir()
	isUnreadable := func(gap apitypes.Gap) bool { return gap.Reason == apitypes.GapUnreadable }
	if gaps := w.state.Gaps; len(gaps) == 0 || slices.ContainsFunc(gaps, isUnreadable) {
		t.Errorf("got the gaps %v, want only the stop", gaps)
	}
}
