package ulog_test

import (
	"errors"
	"fmt"
	"testing"

	"qserver/e2e/support/faultfs"
	"qserver/storage/ulog"
)

// TestMissingLastSegments also interrupts the repair at every operation. It can always be finished.
func TestMissingLastSegments(t *testing.T) {
	for _, left := range []int{1, 5, 9} {
		for _, cut := range []bool{false, true} {
			t.Run(fmt.Sprintf("left=%d/cut=%v", left, cut), func(t *testing.T) {
				fs, wrote, ends := sealedLog(t, 100, 300)
				for seq := left + 1; seq <= 10; seq++ {
					remove(t, fs, name(seq))
				}
				for ends[len(wrote)].Segment > uint64(left) {
					wrote = wrote[:len(wrote)-1]
				}
				fs = fs.Clone()
				_, _, _, err := recoverLog(fs, ulog.Position{}, ulog.Place{})
				if corrupt, ok := errors.AsType[*ulog.CorruptError](err); !ok || corrupt.File != name(left+1) {
					t.Fatalf("got %v, want an error for %s", err, name(left+1))
				}
				report, err := ulog.Repair(crashDir, fs, ulog.Position{}, ulog.Place{}, cut)
				if err != nil || !report.LostEnd || report.Last != wrote[len(wrote)-1].Position {
					t.Fatalf("Repair: got %+v, %v, want a lost end after LSN %d", report, err, len(wrote))
				}
				for c := fs.Replay(); c.Next(); {
					crashed := c.Crash(faultfs.Mixed, uint64(c.N()))
					_, repairErr := ulog.Repair(crashDir, crashed, ulog.Position{}, ulog.Place{}, cut)
					got, _, _, err := recoverLog(crashed, ulog.Position{}, ulog.Place{})
					if err := errors.Join(repairErr, err); err != nil {
						t.Fatalf("crash before operation %d: %v", c.N(), err)
					}
					same(t, got, wrote)
				}
			})
		}
	}
}

// Older releases write no links. Open accepts their logs and adds the links.
func TestOpenAddsLinks(t *testing.T) {
	fs, wrote, _ := sealedLog(t, 100, 300)
	for seq := 1; seq <= 10; seq++ {
		edit(t, fs, name(seq), zero(64, 4096))
	}
	got, _, _, err := recoverLog(fs, ulog.Position{}, ulog.Place{})
	if err != nil {
		t.Fatal(err)
	}
	same(t, got, wrote)
	fs = fs.Crash(faultfs.Dropped, 1)
	for seq := 11; seq > 1; seq-- {
		remove(t, fs, name(seq))
		_, err := ulog.Check(crashDir, fs, ulog.Position{}, ulog.Place{}, nil)
		if _, ok := errors.AsType[*ulog.CorruptError](err); !ok {
			t.Errorf("without the segments from %d on: got %v, want a CorruptError", seq, err)
		}
	}
}

// A checkpoint is at the end of a segment, and the next one has not been synced.
func TestReleaseKeepsADurableSegment(t *testing.T) {
	fs := faultfs.New()
	a := &appender{t: t, log: openOn(t, fs, 8<<10)}
	a.add(1, 3000, true)
	after, at := a.log.Written(), a.log.End()
	a.add(1, 3000, false)
	if err := a.log.Release(at); err != nil {
		t.Fatal(err)
	}
	if _, _, _, err := recoverLog(fs.Crash(faultfs.Dropped, 1), after, at); err != nil {
		t.Error(err)
	}
}

// Without links, the loss of the last segments can only be suspected.
func TestCheckSuspectsLossInOldLog(t *testing.T) {
	fs, _, _ := sealedLog(t, 100, 300)
	for seq := 1; seq <= 10; seq++ {
		edit(t, fs, name(seq), zero(64, 4096))
	}
	for _, lost := range []bool{false, true} {
		if lost {
			remove(t, fs, name(10))
		}
		if rec, err := ulog.Check(crashDir, fs, ulog.Position{}, ulog.Place{}, nil); err != nil || rec.NoSuccessor != lost {
			t.Errorf("last segment lost: %v; got %+v, %v; want NoSuccessor %v", lost, rec, err, lost)
		}
	}
}
