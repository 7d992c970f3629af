package ulog_test

import (
	"errors"
	"syscall"
	"testing"

	"qserver/e2e/support/faultfs"
	"qserver/storage/ulog"
)

// rotate does what an idle store does: it checkpoints, replaces a large spare, and releases every record.
func (w *world) rotate() error {
	if err := errors.Join(w.log.PrepareFor(20<<10), w.log.Sync()); err != nil {
		return err
	}
	w.now.after, w.now.at = w.log.Written(), w.log.End()
	w.note()
	if b := w.log.Rotate(); b != nil {
		if err := w.log.Write(b, false); err != nil {
			return err
		}
	}
	return w.log.Release(w.now.at)
}

func TestCrashDuringRotation(t *testing.T) {
	w := newWorld(t, faultfs.New(), 1)
	if err := errors.Join(w.open(), w.batch(3, false), w.rotate(), w.batch(3, false), w.log.Seal(), w.rotate()); err != nil {
		t.Fatal(err)
	}
	if first := w.log.Segments()[0]; first.Bytes != 12<<10 || first.FirstLSN != w.log.Written().LSN+1 {
		t.Fatalf("the first segment is %+v, want a small, empty one", first)
	}
	for c := w.fs.Replay(); c.Next(); {
		for _, p := range faultfs.Policies() {
			w.checkCrash(c, p, 1)
		}
	}
}

// A full disk does not fail a rotation, and records that are staged meanwhile follow it.
func TestRotateOnFullDisk(t *testing.T) {
	fs := faultfs.New()
	a := &appender{t: t, log: openOn(t, fs, 12<<10)}
	a.add(3, 100, true)
	if a.log.Rotate() != nil {
		t.Fatal("rotated without a spare")
	}
	if err := a.log.PrepareFor(20 << 10); err != nil {
		t.Fatal(err)
	}
	fs.SetSpace(0)
	rotation := a.log.Rotate()
	a.stage("head", "body")
	if err := a.log.Write(rotation, false); err != nil {
		t.Fatal(err)
	}
	a.write(true)
	if err := a.log.Prepare(); !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("Prepare: got %v, want ENOSPC", err)
	}
	_, _, got := open(t, crashDir, ulog.Position{}, ulog.Place{}, ulog.Options{FS: fs.Crash(faultfs.Dropped, 1)})
	same(t, got, a.wrote)
}
