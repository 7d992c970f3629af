package maintenance

import (
	"errors"
	"io"
	"strings"
	"syscall"
	"testing"

	"qserver/cmd/qserver/cli"
	"qserver/storage/offline"
)

const sampleLoss = `queue "mail": at least 3 of its 9 messages`

// failsOnce is an output whose first write fails.
type failsOnce struct{ failed bool }

func (w *failsOnce) Write(data []byte) (int, error) {
	if w.failed {
		return len(data), nil
	}
	w.failed = true
	return 0, syscall.EIO
}

func TestFailedRepairSaysWhatItLeft(t *testing.T) {
	err := reportFailedRepair(io.Discard, offline.RepairReport{}, syscall.EIO)
	if cli.ExitCode(err) != cli.ExitIO || !strings.Contains(err.Error(), "no data was changed") {
		t.Errorf("before any change: got %v; want an I/O error that says so", err)
	}

	var out strings.Builder
	err = reportFailedRepair(&out, offline.RepairReport{Missing: []string{sampleLoss}}, syscall.EIO)
	if cli.ExitCode(err) != cli.ExitIO || !strings.Contains(err.Error(), "unfinished") {
		t.Errorf("after a change: got %v; want an I/O error that says so", err)
	}
	if !strings.Contains(out.String(), "unfinished") || strings.Contains(out.String(), readyVerdict) {
		t.Errorf("after a change: got the output %q; want that verdict, and no advice to use the directory", out.String())
	}
}

func TestFailedOutputIsAnError(t *testing.T) {
	err := writeLosses(new(failsOnce), []string{sampleLoss})
	if !errors.Is(err, syscall.EIO) || !strings.Contains(err.Error(), sampleLoss) {
		t.Errorf("repair: got %v; want an I/O error with the loss", err)
	}

	if err := writeCheck(new(failsOnce), offline.CheckReport{}); !errors.Is(err, syscall.EIO) {
		t.Errorf("check: got %v; want an I/O error", err)
	}
}
