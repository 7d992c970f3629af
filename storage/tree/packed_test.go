package tree_test

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"qserver/e2e/support/testmode"
	"qserver/storage/tree"
)

func pack(t testing.TB, tr *tree.Tree) {
	t.Helper()
	if err := tr.Update((*tree.Tx).Pack); err != nil {
		t.Fatal(err)
	}
}

func finishMerges(tr *tree.Tree) (err error) {
	for more := true; more; {
		more, err = tr.Merge(256 << 10)
	}
	return err
}

// changeRows calls change for the keys with these numbers, in one transaction.
func changeRows(tr *tree.Tree, numbers []int, change func(x *tree.Tx, key []byte) error) error {
	return tr.Update(func(x *tree.Tx) (err error) {
		for _, n := range numbers {
			err = errors.Join(err, change(x, key(1, n)))
		}
		return err
	})
}

func discard(x *tree.Tx, key []byte) error { return x.Discard(messages, key) }

func TestWriteAmplificationIsBounded(t *testing.T) {
	const rows, batch, rowBytes = 20_000, 500, 124
	r := testmode.Rand(t)
	ordered := slices.Sorted(slices.Values(r.Perm(rows)))
	insert := func(x *tree.Tx, key []byte) error { return x.Insert(messages, key, make([]byte, 100)) }
	for _, tt := range []struct {
		name        string
		fill, drain []int
		maxRuns     int
		maxFactor   int64
	}{
		{"in order", ordered, ordered, 1, 3},
		{"random fill", r.Perm(rows), ordered, 16, 10},
		{"random drain", ordered, r.Perm(rows), 16, 10},
		{"both random", r.Perm(rows), r.Perm(rows), 24, 14},
	} {
		t.Run(tt.name, func(t *testing.T) {
			tr := open(t, filepath.Join(t.TempDir(), "tree"), tree.Options{PageSize: 4096})
			pack(t, tr)
			runs := 0
			apply := func(order []int, change func(*tree.Tx, []byte) error) {
				for numbers := range slices.Chunk(order, batch) {
					if err := errors.Join(changeRows(tr, numbers, change), finishMerges(tr)); err != nil {
						t.Fatal(err)
					}
					runs = max(runs, tr.RunStats(messages).Runs)
				}
			}
			apply(tt.fill, insert)
			apply(tt.drain, discard)
			if factor := tr.BytesWritten() / (rows * rowBytes); factor > tt.maxFactor || runs > tt.maxRuns {
				t.Errorf("wrote %d times the data in up to %d runs, want at most %d and %d", factor, runs, tt.maxFactor, tt.maxRuns)
			}
			if got := tr.RunStats(messages); got != (tree.RunStats{Runs: 1}) {
				t.Errorf("the drained table still has %+v", got)
			}
		})
	}
}

// packedSpecimen returns a file without free pages that has several runs with tombstones.
func packedSpecimen(t *testing.T) *specimen {
	t.Helper()
	s := &specimen{path: filepath.Join(t.TempDir(), "tree")}
	tr := open(t, s.path+".source", tree.Options{PageSize: damagePage})
	tr.StressRuns()
	pack(t, tr)
	order := testmode.Rand(t).Perm(specimenRows)
	var err error
	for numbers := range slices.Chunk(order, specimenRows/3) {
		err = errors.Join(err, changeRows(tr, numbers, func(x *tree.Tx, key []byte) error {
			return x.Insert(messages, key, fmt.Appendf(nil, "body %s", key[9:]))
		}))
	}
	if err = errors.Join(err, changeRows(tr, order[:specimenRows/4], discard), tr.CopyRuns(s.path)); err != nil {
		t.Fatal(err)
	}
	if stats := tr.RunStats(messages); stats.Runs < 3 || stats.Tombstones < 5 {
		if testmode.Seed(t) != 1 {
			t.Skipf("with this seed, the specimen has only %+v", stats)
		}
		t.Fatalf("the specimen has only %+v", stats)
	}
	return s.capture(t, tr)
}

// capture closes tr, and records its rows and the specimen's file.
func (s *specimen) capture(t *testing.T, tr *tree.Tree) *specimen {
	t.Helper()
	var err error
	s.rows, err = content(tr)
	if err = errors.Join(err, tr.Close()); err != nil {
		t.Fatal(err)
	}
	if s.bytes, err = os.ReadFile(s.path); err != nil {
		t.Fatal(err)
	}
	return s
}

const specimenRows = 90

// salvaged returns what a repair would keep, and whether Check found a problem.
func salvaged(t *testing.T, path string) (rows model, corrupt bool) {
	t.Helper()
	rows = model{}
	report, err := tree.Check(path, tree.Options{Tables: tables}, nil, func(table int, k, value []byte) error {
		rows[rowKey(table, k)] = string(value)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return rows, len(report.Problems) > 0
}

// churn rewrites the blocks of a packed specimen without changing its rows.
func churn(tr *tree.Tree) error {
	all := rand.New(rand.NewPCG(3, 4)).Perm(specimenRows)
	return errors.Join(
		changeRows(tr, all, func(x *tree.Tx, key []byte) error { return x.Put(messages, append(key, '+'), nil) }),
		changeRows(tr, all, func(x *tree.Tx, key []byte) error { return discard(x, append(key, '+')) }),
		finishMerges(tr))
}

// A flipped bit in a packed row or tombstone costs that row at most, and brings no deleted row back, also after a merge.
func TestCorruptEntryCostsOnlyItself(t *testing.T) {
	t.Parallel()
	s, r := packedSpecimen(t), rand.New(rand.NewPCG(testmode.Seed(t), 1))
	var offsets []int
	for at := 8; at < len(s.bytes)-32; at++ {
		if b := s.bytes[at:]; (b[0] == 1 || b[0] == 2) && b[1] == 12 && bytes.HasPrefix(b[3:], []byte("\x000001")) {
			for i := range 24 + int(b[2]) {
				offsets = append(offsets, at-8+i)
			}
		}
	}
	for range cases(t, 1000) {
		b, at := bytes.Clone(s.bytes), offsets[r.IntN(len(offsets))]
		b[at] ^= 1 << r.IntN(8)
		if err := os.WriteFile(s.path, b, 0o600); err != nil {
			t.Fatal(err)
		}
		want, corrupt := salvaged(t, s.path)
		union := maps.Clone(s.rows)
		if maps.Copy(union, want); !corrupt || len(want) < len(s.rows)-1 || !maps.Equal(union, s.rows) {
			t.Fatalf("byte %d: check found %d of %d rows; problems: %v", at, len(want), len(s.rows), corrupt)
		}
		tr := open(t, s.path, tree.Options{})
		must(t, tr.CopyFile(tr.View, s.path+".copy", nil))
		wantSoundCopy(t, s.path+".copy", want, len(want) < len(s.rows))
		if err := errors.Join(readsExactly(tr, want), churn(tr), readsExactly(tr, want), tr.Close()); err != nil {
			t.Fatalf("byte %d: %v", at, err)
		}
		if got, corrupt := salvaged(t, s.path); !maps.Equal(got, want) || !corrupt && len(got) < len(s.rows) {
			t.Fatalf("byte %d: after a merge, check found %d of %d rows; problems: %v", at, len(got), len(s.rows), corrupt)
		}
	}
}

func readsExactly(tr *tree.Tree, want model) error {
	return tr.View(func(v *tree.View) error {
		scanned, looked := model{}, model{}
		for n := range specimenRows {
			if value, found, err := v.Get(messages, key(1, n)); found && err == nil {
				looked[rowKey(messages, key(1, n))] = string(value)
			}
		}
		err := v.ScanIntact(messages, nil, nil, func(k, value []byte) error {
			scanned[rowKey(messages, k)] = string(value)
			return nil
		}, func(*tree.CorruptError) {})
		if err == nil && (!maps.Equal(scanned, want) || !maps.Equal(looked, want)) {
			err = fmt.Errorf("scanned %d rows and looked up %d, want %d", len(scanned), len(looked), len(want))
		}
		return err
	})
}

// No corruption of a packed file changes its rows unnoticed, and later writes do not hide it from Check.
func TestCorruptRunsAreNoticed(t *testing.T) {
	t.Parallel()
	s, r := packedSpecimen(t), rand.New(rand.NewPCG(testmode.Seed(t), 2))
	for i := range cases(t, 2000) {
		b, at := bytes.Clone(s.bytes), 2*damagePage+r.IntN(len(s.bytes)-2*damagePage)
		switch area := b[at:min(len(b), at+1<<r.IntN(10))]; i % 3 {
		case 0:
			b[at] ^= 1 << r.IntN(8)
		case 1:
			clear(area)
		case 2:
			copy(area, s.bytes[r.IntN(len(b)):])
		}
		if err := os.WriteFile(s.path, b, 0o600); err != nil {
			t.Fatal(err)
		}
		tr, err := tree.Open(s.path, tree.Options{Tables: tables})
		if err == nil {
			if got, err := content(tr); !isDamage(err) && !maps.Equal(got, s.rows) {
				t.Fatalf("a scan returned %d of %d rows, %v\n%s", len(got), len(s.rows), err, firstDifference(s.bytes, b))
			}
			if err := tr.CopyFile(tr.View, s.path+".copy", nil); !isDamage(err) {
				if got, corrupt := salvaged(t, s.path+".copy"); err != nil || !corrupt && !maps.Equal(got, s.rows) {
					t.Fatalf("the copy has %d of %d rows, %v\n%s", len(got), len(s.rows), err, firstDifference(s.bytes, b))
				}
			}
			err = errors.Join(churn(tr), tr.Close())
		}
		if err != nil && !isDamage(err) {
			t.Fatalf("using the damaged tree: %v, want success or corruption\n%s", err, firstDifference(s.bytes, b))
		}
		got, corrupt := salvaged(t, s.path)
		if !corrupt && (err != nil || !maps.Equal(got, s.rows)) {
			t.Fatalf("check found no problem and %d rows after error %v, want the original %d and no error\n%s",
				len(got), err, len(s.rows), firstDifference(s.bytes, b))
		}
	}
}

func TestRepairNeedsNoManifest(t *testing.T) {
	s := packedSpecimen(t)
	s.bytes[s.find(t, "\xfd\x01")[0].Value+8] ^= 1
	if err := os.WriteFile(s.path, s.bytes, 0o600); err != nil {
		t.Fatal(err)
	}
	if got, corrupt := salvaged(t, s.path); !corrupt || !maps.Equal(got, s.rows) {
		t.Errorf("check found %d of %d rows; problems: %v", len(got), len(s.rows), corrupt)
	}
}
