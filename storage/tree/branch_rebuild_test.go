package tree_test

import (
	"bytes"
	"encoding/binary"
	"maps"
	"math/rand/v2"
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
		got, report := s.intactRows(t, damaged)
		if !maps.Equal(got, s.rows) || slices.Contains(report.Altered, true) {
			t.Errorf("branch at %d: got %d rows, %v; want all %d", at, len(got), report.Problems, len(s.rows))
		}
		if len(report.Problems) > 0 {
			reported++
		}
	}

	if reported < 2 {
		t.Errorf("got problems for %d branches; want the root and those below it", reported)
	}
}

// A corrupt reference may lead into the middle of a large leaf. That is no lost branch, and the leaf is still intact.
func TestMisdirectedBranchCostsNoRows(t *testing.T) {
	s := specimenFrom(t, rand.New(rand.NewPCG(1, 2)))
	const overflowOffset, firstChildOffset = 12, 24
	number := func(at int) int { return int(binary.NativeEndian.Uint64(s.bytes[at:])) }

	const rootOffset, transactionOffset = 32, 64
	meta := 0
	if number(damagePage+transactionOffset) > number(transactionOffset) {
		meta = damagePage
	}
	root := number(meta+rootOffset) * damagePage

	tried := 0
	for id := 2; id < len(s.bytes)/damagePage && tried < 20; id++ {
		at := id * damagePage
		if number(at) != id || binary.NativeEndian.Uint32(s.bytes[at+overflowOffset:]) == 0 {
			continue
		}
		tried++

		damaged := bytes.Clone(s.bytes)
		binary.NativeEndian.PutUint64(damaged[root+firstChildOffset:], uint64(id+1))
		if got, report := s.intactRows(t, damaged); !maps.Equal(got, s.rows) || len(report.Problems) == 0 {
			t.Errorf("page %d: got %d of %d rows, %v; want all and a problem", id, len(got), len(s.rows), report.Problems)
		}
	}
	if tried == 0 {
		t.Error("no page has overflow pages")
	}
}

// intactRows returns what Check finds in a corrupt version of the file.
func (s *specimen) intactRows(t *testing.T, damaged []byte) (model, tree.Report) {
	t.Helper()
	if err := os.WriteFile(s.path, damaged, 0o600); err != nil {
		t.Fatal(err)
	}

	got := model{}
	report, err := tree.Check(s.path, tree.Options{Tables: tables}, nil, func(table int, key, value []byte) error {
		got[rowKey(table, key)] = string(value)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return got, report
}
