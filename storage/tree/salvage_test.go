package tree_test

import (
	"bytes"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"qserver/storage/tree"
)

const messageBlocks = "\xfe\x01"

// specimenOf returns a packed file with the rows that fill writes.
func specimenOf(t *testing.T, fill func(*tree.Tree) error) *specimen {
	t.Helper()
	s := &specimen{path: filepath.Join(t.TempDir(), "tree")}
	tr := open(t, s.path+".source", tree.Options{PageSize: damagePage})
	pack(t, tr)
	must(t, fill(tr), tr.CopyRuns(s.path))
	var err error
	s.rows, err = content(tr)
	must(t, err, tr.Close())
	s.bytes, err = os.ReadFile(s.path)
	must(t, err)
	return s
}

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// find locates stored rows. The specimen's file must be intact.
func (s *specimen) find(t *testing.T, prefix string) []tree.RowOffsets {
	t.Helper()
	tr := open(t, s.path, tree.Options{})
	rows, err := tr.FindRows(prefix)
	if must(t, err, tr.Close()); len(rows) == 0 {
		t.Fatalf("no row begins with %x", prefix)
	}
	return rows
}

// flip writes the specimen with one bit flipped at each offset.
func (s *specimen) flip(t *testing.T, offsets ...int) {
	t.Helper()
	b := bytes.Clone(s.bytes)
	for _, at := range offsets {
		b[at] ^= 1 << (at % 8)
	}
	must(t, os.WriteFile(s.path, b, 0o600))
}

// losesNothing corrupts a byte. Check must report it, all rows must stay readable, and heal must leave a sound file.
func (s *specimen) losesNothing(t *testing.T, at int, heal func(*tree.Tree) error) {
	t.Helper()
	s.flip(t, at)
	if got, corrupt := salvaged(t, s.path); !corrupt || !maps.Equal(got, s.rows) {
		t.Fatalf("byte %d: check found %d of %d rows; problems: %v", at, len(got), len(s.rows), corrupt)
	}
	tr := open(t, s.path, tree.Options{})
	if err := errors.Join(readsExactly(tr, s.rows), heal(tr), tr.Close()); err != nil {
		t.Fatalf("byte %d: %v", at, err)
	}
	checkFile(t, s.path, s.rows)
}

func TestSalvageIgnoresEntriesInBodies(t *testing.T) {
	for _, body := range [][]byte{tree.EncodeRow(key(1, 3), []byte("embedded")), tree.EncodeTombstone(key(1, 4))} {
		s := specimenOf(t, func(tr *tree.Tree) error {
			return changeRows(tr, []int{0, 2, 4}, func(x *tree.Tx, key []byte) error { return x.Insert(messages, key, body) })
		})
		blocks, row := s.find(t, messageBlocks), tree.EncodeRow(key(1, 2), body)
		block := blocks[len(blocks)-1] // holds rows 2 and 4
		start := bytes.Index(s.bytes, row)
		delete(s.rows, rowKey(messages, key(1, 2)))
		for at := start; at < start+len(row); at++ {
			s.flip(t, at)
			if got, _ := salvaged(t, s.path); !maps.Equal(got, s.rows) {
				t.Fatalf("byte %d of the entry: salvaged %q", at-start, got)
			}
		}
		s.flip(t, start, block.End-1)
		delete(s.rows, rowKey(messages, key(1, 4)))
		if got, _ := salvaged(t, s.path); !maps.Equal(got, s.rows) {
			t.Fatalf("with a corrupt trailer: salvaged %q", got)
		}
	}
}

func TestCorruptBlockMetadataLosesNothing(t *testing.T) {
	t.Parallel()
	s := packedSpecimen(t)
	rewriteAll := func(tr *tree.Tree) error {
		keys := slices.Sorted(maps.Keys(s.rows))
		each := func(change func(x *tree.Tx, k string) error) error {
			return tr.Update(func(x *tree.Tx) (err error) {
				for _, k := range keys {
					err = errors.Join(err, change(x, k))
				}
				return err
			})
		}
		return errors.Join(each(func(x *tree.Tx, k string) error { return discard(x, []byte(k[1:])) }), finishMerges(tr),
			each(func(x *tree.Tx, k string) error { return x.Insert(messages, []byte(k[1:]), []byte(s.rows[k])) }))
	}
	for i, block := range s.find(t, messageBlocks) {
		for _, heal := range []func(*tree.Tree) error{(*tree.Tree).Shrink, rewriteAll} {
			for at := block.Key + i%4; at < block.Value-4; at += 4 {
				s.losesNothing(t, at, heal)
			}
			s.losesNothing(t, block.Value-1-i%4, heal) // the seal
			s.losesNothing(t, block.End-1-i%22, heal)  // the trailer
		}
	}
}

func TestCorruptManifestIsRebuilt(t *testing.T) {
	t.Parallel()
	s := packedSpecimen(t)
	tr := open(t, s.path, tree.Options{})
	want := tr.RunStats(messages)
	must(t, tr.Close())
	for _, manifest := range s.find(t, "\xfd") {
		for at := manifest.Value - 4; at < manifest.End; at += 7 {
			s.losesNothing(t, at, (*tree.Tree).Shrink)
			s.losesNothing(t, at, func(tr *tree.Tree) error {
				if pack(t, tr); tr.RunStats(messages) != want {
					t.Errorf("byte %d: rebuilt %+v, want %+v", at, tr.RunStats(messages), want)
				}
				return churn(tr)
			})
		}
	}
}

func TestCopyAfterLostRows(t *testing.T) {
	s := specimenOf(t, func(tr *tree.Tree) error {
		put(t, tr, 1, 0, 3, "body")
		return nil
	})
	block := s.find(t, messageBlocks)[0]
	size := len(tree.EncodeRow(key(1, 0), []byte("body 0")))
	for _, at := range []int{0, size - 1, 2 * size} { // a header, a value, the last header
		s.flip(t, block.Value+at)
		want := maps.Clone(s.rows)
		delete(want, rowKey(messages, key(1, at/size)))
		tr, copied := open(t, s.path, tree.Options{}), s.path+".copy"
		must(t, churn(tr), tr.Shrink(), tr.CopyFile(tr.View, copied, nil), tr.Close())
		wantSoundCopy(t, copied, want, true)
	}
}

// wantSoundCopy checks that a file has these rows, and no problem other than a recorded loss.
func wantSoundCopy(t *testing.T, path string, want model, lost bool) {
	t.Helper()
	report, err := tree.Check(path, tree.Options{Tables: tables}, nil, nil)
	must(t, err)
	got, corrupt := salvaged(t, path)
	if !maps.Equal(got, want) {
		t.Fatalf("the copy's %d rows differ from the %d wanted; problems: %v", len(got), len(want), report.Problems)
	}
	recorded := len(report.Problems) == 1 && errors.Is(report.Problems[0], tree.ErrRowsLost)
	if (lost || corrupt) && !recorded {
		t.Fatalf("the copy has the problems %v, want only ErrRowsLost", report.Problems)
	}
}

func TestCopyOmitsCorruptLargeRow(t *testing.T) {
	s := specimenOf(t, func(tr *tree.Tree) error {
		put(t, tr, 1, 0, 3, string(make([]byte, damagePage/3)))
		put(t, tr, 2, 0, 1, string(make([]byte, damagePage/3)))
		return nil
	})
	for _, k := range [][]byte{key(1, 1), key(2, 0)} {
		s.flip(t)
		row, want := s.find(t, "\x01"+string(k))[0], maps.Clone(s.rows)
		delete(want, rowKey(messages, k))
		for _, at := range []int{row.Value - 1, row.End - 1} {
			s.flip(t, at)
			_, _, err := tree.Defrag(s.path, tree.Options{Tables: tables}, nil)
			must(t, err)
			wantSoundCopy(t, s.path, want, true)
		}
	}
}

func TestFailingMergeDoesNotStarveOthers(t *testing.T) {
	const batches = 12
	s := specimenOf(t, func(tr *tree.Tree) (err error) {
		tr.StressRuns()
		for batch := range batches {
			err = errors.Join(err, tr.Update(func(x *tree.Tx) (err error) {
				for n := batch; n < 30*batches; n += batches {
					err = errors.Join(err, x.Insert(messages, key(1, n), nil), x.Insert(queues, key(1, n), make([]byte, 100)))
				}
				return err
			}))
		}
		return err
	})
	blocks := s.find(t, messageBlocks)
	tr := open(t, s.path, tree.Options{})
	before := tr.RunStats(queues)
	must(t, finishMerges(tr))
	want := tr.RunStats(queues)
	must(t, tr.Close())

	var keys []int
	for _, block := range blocks[len(blocks)/3 : 2*len(blocks)/3] {
		keys = append(keys, block.Key, block.End-1) // without its trailer, a key cannot be restored
	}
	s.flip(t, keys...)
	tr = open(t, s.path, tree.Options{})
	for range batches {
		if err := finishMerges(tr); !isDamage(err) {
			t.Fatalf("merging corrupt runs: %v", err)
		}
	}
	if got := tr.RunStats(queues); got != want || got == before {
		t.Errorf("the intact table went from %+v to %+v, want %+v", before, got, want)
	}
}
