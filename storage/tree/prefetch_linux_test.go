//go:build !portable

package tree_test

import (
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"qserver/e2e/support/testmode"
	"qserver/storage/tree"
)

func TestSeekReadsUncachedRunsTogether(t *testing.T) {
	const runs, rows, pageSize = 4, 16_000, 64 << 10 // no system has larger pages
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
	must(t, tr.View(func(v *tree.View) error {
		// seek returns how many pages were requested at once.
		seek := func(row int) int {
			together = 0
			must(t, v.Scan(messages, key(1, row), nil, func(_, _ []byte) error { return tree.ErrStop }))
			return together
		}
		const step = runs * rows / 16 // more than a leaf in each run

		tree.SetSlowLoad(t, time.Hour)
		if seek(step) > 0 {
			t.Error("cached pages were requested from the disk")
		}

		tree.SetSlowLoad(t, 0)
		if n := seek(2 * step); n < runs-1 {
			t.Errorf("after the first slow run, %d pages were requested at once, want %d", n, runs-1)
		}
		if n := seek(3 * step); n < runs {
			t.Errorf("%d pages were requested at once, want %d", n, runs)
		}
		if len(requested) > 0 {
			t.Errorf("%d pages were requested, but not awaited in a system call", len(requested))
		}

		tree.SetSlowLoad(t, time.Hour)
		if seek(4 * step); seek(5*step) == 0 {
			t.Error("a few cached pages ended the fetching")
		}
		for i := 6; i < 15; i++ {
			seek(i * step)
		}
		if seek(15*step) > 0 {
			t.Error("pages are still requested, although dozens were cached")
		}
		return nil
	}))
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

func TestOnlyWalksReadAhead(t *testing.T) {
	const rows, pageSize = 200_000, 16 << 10 // several branches
	if unix.Getpagesize() > pageSize {
		t.Skip("requests are rounded to the system's larger pages")
	}
	tr := open(t, filepath.Join(t.TempDir(), "tree"), tree.Options{PageSize: pageSize})
	must(t, tr.Update(func(x *tree.Tx) error {
		must(t, x.Pack())
		for i := range rows {
			must(t, x.Insert(messages, key(1, i), make([]byte, 100)))
		}
		return nil
	}))
	_, used := tr.Size()
	leaves := int(used / pageSize)

	var requested int
	tree.SetSlowLoad(t, time.Hour)
	tree.ObserveAdvice(t, func(pages []byte, _ int) { requested += len(pages) / pageSize })
	lookUp := func(step int) func(*tree.View) error {
		return func(v *tree.View) error {
			for i := 0; i < rows; i += step {
				if _, found, err := v.Get(messages, key(1, i)); !found {
					t.Fatalf("row %d is missing: %v", i, err)
				}
			}
			return nil
		}
	}
	for _, c := range []struct {
		name        string
		read        func(*tree.View) error
		least, most int
	}{
		{"a scan", func(v *tree.View) error { return v.Scan(messages, nil, nil, func(_, _ []byte) error { return nil }) }, leaves * 9 / 10, leaves},
		{"lookups of all rows", lookUp(1), leaves * 9 / 10, leaves},
		{"a lookup in every ninth leaf", lookUp(1009), 0, 0},
	} {
		requested = 0
		must(t, tr.View(c.read))
		if requested < c.least || requested > c.most {
			t.Errorf("%s: %d of %d leaves were read ahead, want %d to %d", c.name, requested, leaves, c.least, c.most)
		}
	}
}

func TestLargeValueIsReadAheadWhole(t *testing.T) {
	const size = 2 << 20
	tr := open(t, filepath.Join(t.TempDir(), "tree"), deferredOptions)
	must(t, tr.Update(func(x *tree.Tx) error {
		must(t, x.Pack())
		for id := range 6 { // several leaves
			must(t, x.Put(deferredTable, deferredKey(id), make([]byte, size)))
		}
		return nil
	}))
	read := 0
	tree.SetSlowLoad(t, time.Hour)
	tree.ObserveAdvice(t, func(pages []byte, advice int) {
		if advice == unix.MADV_WILLNEED {
			read += len(pages)
		}
	})
	must(t, tr.View(func(v *tree.View) error {
		_, _, err := v.Get(deferredTable, deferredKey(3))
		return err
	}))
	if read < size {
		t.Errorf("%d of %d bytes were read ahead", read, size)
	}
}
