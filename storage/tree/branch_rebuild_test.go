package tree_test

import (
	"bytes"
	"encoding/binary"
	"maps"
	"os"
	"slices"
	"testing"

	"qserver/storage/tree"
)

// The leaves of a lost branch are found, and the old leaves on free pages are not mistaken for them.
func TestLostBranchCostsNoRows(t *testing.T) {
	s := newSpecimen(t)
	reported := 0
	for at := 2 * damagePage; at < len(s.bytes); at += damagePage {
		const kindOffset, branchKind = 8, 1
		isPage := binary.NativeEndian.Uint64(s.bytes[at:]) == uint64(at/damagePage)
		if !isPage || binary.NativeEndian.Uint16(s.bytes[at+kindOffset:]) != branchKind {
			continue
		}

		damaged := bytes.Clone(s.bytes)
		clear(damaged[at:][:damagePage])
		if err := os.WriteFile(s.path, damaged, 0o600); err != nil {
			t.Fatal(err)
		}

		got := model{}
		report, err := tree.Check(s.path, tree.Options{Tables: tables}, nil, func(table int, key, value []byte) error {
			got[rowKey(table, key)] = string(value)
			return nil
		})
		if err != nil || !maps.Equal(got, s.rows) || slices.Contains(report.Altered, true) {
			t.Errorf("branch at %d: got %d rows, %v, %v; want all %d", at, len(got), report.Problems, err, len(s.rows))
		}
		if len(report.Problems) > 0 {
			reported++
		}
	}

	if reported < 2 {
		t.Errorf("got problems for %d branches; want the root and those below it", reported)
	}
}
