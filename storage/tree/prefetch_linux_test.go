package tree_test

import (
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"qserver/internal/testsupport/testmode"
	"qserver/storage/tree"
)

func TestSeekReadsUncachedRunsTogether(t *testing.T) {
	const runs, rows, pageSize = 4, 8000, 64 << 10 // no system has larger pages
	tr := open(t, filepath.Join(t.TempDir(), "tree"), tree.Options{PageSize: pageSize})
	tr.StressRuns()
	must(t, tr.Update(func(x *tree.Tx) error { return x.Pack() }))
	for run := range runs {
		must(t, tr.Update(func(x *tree.Tx) error {
			for i := run; i < runs*rows; i += runs {
				must(t, x.Put(messages, key(1, i), make([]byte, 100)))
			}
			return nil
		}))
	}

	requested, together := make(map[*byte]bool), 0
	tree.ObserveAdvice(t, func(page []byte, advice int) {
		if len(page) != pageSize {
			t.Errorf("advice %d covers %d bytes, want one page", advice, len(page))
		}
		if advice == unix.MADV_POPULATE_READ {
			delete(requested, &page[0])
			return
		}
		requested[&page[0]] = true
		together = max(together, len(requested))
	})
	seek := func(v *tree.View) error {
		return v.Scan(messages, key(1, runs*rows/2), nil, func(_, _ []byte) error { return tree.ErrStop })
	}

	tree.SetSlowLoad(t, time.Hour)
	if must(t, tr.View(seek)); together > 0 {
		t.Error("cached pages were requested from the disk")
	}
	tree.SetSlowLoad(t, 0)
	if must(t, tr.View(seek)); together < runs {
		t.Errorf("%d pages were requested at once, want one for each of %d runs", together, runs)
	}
	if len(requested) > 0 {
		t.Errorf("%d pages were requested, but not awaited in a system call", len(requested))
	}
}

func TestFetchingPagesHidesNoCorruption(t *testing.T) {
	testmode.Shrink(t)
	tree.SetSlowLoad(t, 0)
	t.Run("scans", TestScansOfOneViewAreIndependent)
	t.Run("runs", TestCorruptRunsAreNoticed)
	t.Run("truncated", TestTruncatedWhileOpen)
}

func TestFetchingPagesAllocatesNoCursors(t *testing.T) {
	tree.SetSlowLoad(t, 0)
	TestFollowingScanAllocatesNoCursors(t)
}
