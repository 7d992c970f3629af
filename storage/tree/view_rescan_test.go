package tree_test

import (
	"fmt"
	"testing"

	"qserver/e2e/support/testmode"
	"qserver/storage/tree"
)

// scanResult describes up to n rows from a number on, and whether the scan met corruption. It calls nested for each row.
// If n is odd, corruption ends the scan.
func scanResult(v *tree.View, from, n int, nested func()) string {
	var keys []string
	corrupt := false
	damaged := func(*tree.CorruptError) { corrupt = true }
	if n%2 == 1 {
		damaged = nil
	}
	err := v.ScanIntact(messages, key(1, from), nil, func(k, _ []byte) error {
		nested()
		if keys = append(keys, string(k)); len(keys) == n {
			return tree.ErrStop
		}
		return nil
	}, damaged)
	return fmt.Sprintf("%q, corrupt: %v, error: %v", keys, corrupt, err)
}

// The scans of a view share cursors. Each must still find the rows and the corruption that it finds in a view of its own.
func TestScansOfOneViewAreIndependent(t *testing.T) {
	s, r := packedSpecimen(t), testmode.Rand(t)
	blocks := s.find(t, "\xfe")
	for round := range 40 {
		if block := blocks[r.IntN(len(blocks))]; round > 0 {
			s.flip(t, block.Value+r.IntN(block.End-block.Value))
		}
		tr := open(t, s.path, tree.Options{})
		var froms [60]int
		var want [len(froms)]string
		for i := 1; i < len(froms); i++ {
			froms[i] = max(0, froms[i-1]+r.IntN(12)-3) % (specimenRows + 5)
		}
		for i, from := range froms {
			must(t, tr.View(func(v *tree.View) error { want[i] = scanResult(v, from, 1+i%4, func() {}); return nil }))
		}
		must(t, tr.View(func(v *tree.View) error {
			for i, from := range froms {
				got := scanResult(v, from, 1+i%4, func() {
					if i%7 == 0 {
						scanResult(v, r.IntN(specimenRows), 2, func() {})
					}
				})
				if got != want[i] {
					t.Errorf("round %d, scan from %d: got %s, want %s", round, from, got, want[i])
				}
			}
			return nil
		}), tr.Close())
	}
}

// A scan that continues after the last one needs no new cursors, however many runs there are.
func TestFollowingScanAllocatesNoCursors(t *testing.T) {
	tr := open(t, packedSpecimen(t).path, tree.Options{})
	from := key(1, 10)
	scan := func(v *tree.View) error {
		return v.Scan(messages, from, nil, func(_, _ []byte) error { return tree.ErrStop })
	}
	must(t, tr.View(func(v *tree.View) error {
		if n := testing.AllocsPerRun(10, func() { must(t, scan(v)) }); n > 8 {
			t.Errorf("a scan of %d runs allocates %v times", tr.RunStats(messages).Runs, n)
		}
		return nil
	}))
}
