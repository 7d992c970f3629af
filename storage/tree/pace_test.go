package tree_test

import (
	"errors"
	"path/filepath"
	"runtime"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"qserver/internal/bulk"
	"qserver/storage/tree"
)

// openPaced returns an empty tree whose pacer has a task that is never urgent. Under synctest, only its rests count
// against the pacer's limit, however slow the machine is.
func openPaced(t *testing.T) (*tree.Tree, *bulk.Pacer) {
	tr := open(t, filepath.Join(t.TempDir(), "tree"), tree.Options{})
	pacer := bulk.NewPacer()
	pacer.Begin(func() bool { return false })
	tr.UsePacer(pacer)
	return tr, pacer
}

const pacedRows = 550 // of 1,000 bytes, which fill four portions

func putPacedRows(x *tree.Tx) error {
	for i := range pacedRows {
		if err := x.Put(messages, key(1, i), make([]byte, 1000)); err != nil {
			return err
		}
	}
	return nil
}

func wantPacedRows(t *testing.T, tr *tree.Tree, want int) {
	t.Helper()
	if rows, err := content(tr); err != nil || len(rows) != want {
		t.Errorf("the tree has %d rows, %v; want %d", len(rows), err, want)
	}
}

// This also guards the private field through which bbolt writes.
func TestPacedCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr, _ := openPaced(t)
		calls := 0
		tree.ReplaceWriteBack(t, func() error { calls++; return nil })

		const probeAndPortions = 1 + 4
		if err := tr.UpdatePaced(putPacedRows); err != nil || calls != probeAndPortions {
			t.Errorf("UpdatePaced: got %v after %d write-backs, want %d", err, calls, probeAndPortions)
		}

		calls = 0
		if err := tr.Update(putPacedRows); err != nil || calls != 0 {
			t.Errorf("Update: got %v after %d write-backs, want none", err, calls)
		}
		if err := tr.UpdatePaced(putPacedRows); err != nil || calls != probeAndPortions-1 {
			t.Errorf("UpdatePaced again: got %v after %d write-backs, want %d", err, calls, probeAndPortions-1)
		}
		wantPacedRows(t, tr, pacedRows)
	})
}

// Under synctest, only sleeps take time. The test's own stand for work, and any further time is a rest.
func TestPacedTransactionRests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const work = time.Millisecond
		tr, _ := openPaced(t)
		var worked time.Duration
		tree.ReplaceWriteBack(t, func() error {
			time.Sleep(work)
			worked += work
			return nil
		})

		var committing time.Time
		err := tr.UpdatePaced(func(x *tree.Tx) error {
			began := time.Now()
			time.Sleep(work)
			for range 100 {
				x.Step()
			}
			if committing = time.Now(); committing.Sub(began) == work {
				t.Error("the transaction does not rest")
			}
			return putPacedRows(x)
		})
		if err != nil || time.Since(committing) == worked {
			t.Errorf("got %v; the commit has rested for %v", err, time.Since(committing)-worked)
		}
	})
}

func TestUrgentCommitStopsPausing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr, pacer := openPaced(t)
		calls := 0
		tree.ReplaceWriteBack(t, func() error { calls++; return nil })

		const probeAndPortion = 2
		pacer.Begin(func() bool { return calls >= probeAndPortion })
		if err := tr.UpdatePaced(putPacedRows); err != nil || calls != probeAndPortion {
			t.Errorf("got %v after %d write-backs, want %d", err, calls, probeAndPortion)
		}
	})
}

// bbolt writes its meta page last, under a lock that every reader needs.
func TestCommitDoesNotRestWhileReadersWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr, pacer := openPaced(t)
		tree.ReplaceWriteBack(t, func() error { return nil })
		tr.AfterEachWrite(func() { time.Sleep(time.Millisecond) }) // so that a rest is always due

		asked := 0
		pacer.Begin(func() bool {
			if asked++; tr.BlocksReaders() {
				t.Error("it is about to pause while readers are blocked")
			}
			return false
		})
		if err := tr.UpdatePaced(putPacedRows); err != nil || asked < 10 {
			t.Errorf("got %v after %d chances to pause", err, asked)
		}
	})
}

func TestFailedWriteBackFailsTheCommit(t *testing.T) {
	for _, tt := range []struct {
		call  int // the first is the probe
		errno syscall.Errno
	}{
		{1, syscall.EIO}, {1, syscall.ENOSPC},
		{2, syscall.EIO}, {5, syscall.EIO}, {3, syscall.ENOSPC},
		{2, syscall.EPERM}, {2, syscall.EINVAL}, // a network file system can fail a write with any error
	} {
		synctest.Test(t, func(t *testing.T) {
			tr, _ := openPaced(t)
			calls := 0
			tree.ReplaceWriteBack(t, func() error {
				if calls++; calls == tt.call {
					return tt.errno
				}
				return nil
			})

			if err := tr.UpdatePaced(putPacedRows); !errors.Is(err, tt.errno) {
				t.Errorf("call %d: got %v, want %v", tt.call, err, tt.errno)
			}
			wantPacedRows(t, tr, 0)

			if err := tr.UpdatePaced(putPacedRows); err != nil {
				t.Errorf("call %d, %v: the next attempt: %v", tt.call, tt.errno, err)
			}
			wantPacedRows(t, tr, pacedRows)
		})
	}
}

func TestCommitWithoutSupportForWriteBack(t *testing.T) {
	for _, errno := range []syscall.Errno{syscall.ENOSYS, syscall.EPERM, syscall.EINVAL, syscall.EOPNOTSUPP} {
		synctest.Test(t, func(t *testing.T) {
			tr, _ := openPaced(t)
			tree.ReplaceWriteBack(t, func() error { return errno })

			if err := tr.UpdatePaced(putPacedRows); err != nil {
				t.Errorf("%v: %v", errno, err)
			}
			wantPacedRows(t, tr, pacedRows)
		})
	}
}

func TestUpdateSuspendsThePacedTransaction(t *testing.T) {
	tr, pacer := openPaced(t)
	updated := make(chan error)

	err := tr.UpdatePaced(func(*tree.Tx) error {
		go func() { updated <- overwrite(tr, "new") }()
		for began := time.Now(); pacer.MayPause(); runtime.Gosched() {
			if time.Since(began) > time.Minute {
				return errors.New("the transaction still pauses while another one waits")
			}
		}
		return nil
	})
	if err := errors.Join(err, <-updated); err != nil || !pacer.MayPause() {
		t.Errorf("got %v; the pacing has resumed: %v", err, pacer.MayPause())
	}
}
