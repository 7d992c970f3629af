package tree_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"qserver/e2e/support/testmode"
	"qserver/storage/tree"
)

var deferredOptions = tree.Options{PageSize: 4096, Tables: []tree.TableSpec{
	{Name: "before"},
	{Name: "deferred", GroupLen: 4, Lazy: true, Stage: 1, Packable: true, DeferDeletes: true},
}}

const deferredTable = 1

func deferredKey(id int) []byte { return binary.BigEndian.AppendUint64(nil, uint64(id)) }

// A row whose removal is deferred is absent for lookups, scans, checks and copies, and can be written again.
func TestDeferredDeletesAreInvisible(t *testing.T) {
	r, dir := testmode.Rand(t), t.TempDir()
	tr := open(t, filepath.Join(dir, "tree"), deferredOptions)
	const ids = 150
	want := make(map[string]string)
	lookups := func(get func(int, []byte) ([]byte, bool, error)) error {
		for id := range ids {
			value, exists := want[string(deferredKey(id))]
			if got, found, err := get(deferredTable, deferredKey(id)); err != nil || found != exists || string(got) != value {
				return fmt.Errorf("row %d: %d bytes, %v, %v; expected %d, %v", id, len(got), found, err, len(value), exists)
			}
		}
		return nil
	}
	for round := range testmode.Size(120, 30) {
		if round == 15 {
			tr.StressRuns()
		}
		err := tr.Update(func(x *tree.Tx) (err error) {
			for range r.IntN(30) {
				key := deferredKey(r.IntN(ids))
				if r.IntN(2) == 0 {
					delete(want, string(key))
					err = errors.Join(err, x.Discard(deferredTable, key))
					continue
				}
				value := bytes.Repeat([]byte{byte(round)}, r.IntN(10<<r.IntN(11)))
				want[string(key)] = string(value)
				err = errors.Join(err, x.Put(deferredTable, key, value))
			}
			return errors.Join(err, lookups(x.Get))
		})
		_, mergeErr := tr.Merge(1000)
		scanned, raw := make(map[string]string), new(bytes.Buffer)
		err = errors.Join(err, mergeErr, tr.Copy(raw), tr.CopyFile(tr.View, filepath.Join(dir, "copy"), nil), tr.View(func(v *tree.View) error {
			return errors.Join(lookups(v.Get), v.Scan(deferredTable, nil, nil, func(key, value []byte) error {
				scanned[string(key)] = string(value)
				return nil
			}))
		}))
		if err != nil || !maps.Equal(scanned, want) {
			t.Fatalf("round %d: scanned %d rows, expected %d: %v", round, len(scanned), len(want), err)
		}
		if err := os.WriteFile(filepath.Join(dir, "raw"), raw.Bytes(), 0o600); err != nil {
			t.Fatal(err)
		}
		for _, name := range []string{"copy", "raw"} {
			checked := make(map[string]string)
			rep, err := tree.Check(filepath.Join(dir, name), deferredOptions, nil, func(_ int, key, value []byte) error {
				checked[string(key)] = string(value)
				return nil
			})
			if err != nil || len(rep.Problems) > 0 || !maps.Equal(checked, want) || rep.Rows[deferredTable] != int64(len(want)) {
				t.Fatalf("round %d, %s: %d rows, expected %d: %+v, %v", round, name, len(checked), len(want), rep, err)
			}
		}
		if r.IntN(40) == 0 {
			if err := tr.Shrink(); err != nil {
				t.Fatal(err)
			}
		}
	}
}

// Deletes in random order rewrite hardly any leaf, and free all of them in the end, also if appends have regrouped marked rows.
func TestDeferredDeletesFreeWholeLeaves(t *testing.T) {
	r := testmode.Rand(t)
	tr := open(t, filepath.Join(t.TempDir(), "tree"), deferredOptions)
	update := func(change func(x *tree.Tx) error) (dirty int) {
		t.Helper()
		if err := tr.Update(func(x *tree.Tx) error { err := change(x); dirty = x.DirtyPages(); return err }); err != nil {
			t.Fatal(err)
		}
		return dirty
	}
	const n, size = 600, 8000
	var live []int
	for id := 0; id < n; id += 3 {
		update(func(x *tree.Tx) (err error) {
			for i := range 3 {
				err = errors.Join(err, x.Put(deferredTable, deferredKey(id+i), make([]byte, size)))
			}
			return err
		})
		update(func(x *tree.Tx) error {
			return errors.Join(x.Discard(deferredTable, deferredKey(id)), x.Discard(deferredTable, deferredKey(id+1)))
		})
		live = append(live, id+2)
	}
	if _, used := tr.Size(); used > 3*n/3*size {
		t.Errorf("%d KiB in use for %d KiB of live rows", used>>10, n/3*size>>10)
	}
	r.Shuffle(len(live), func(i, j int) { live[i], live[j] = live[j], live[i] })
	dirty := 0
	for ids := range slices.Chunk(live, 20) {
		dirty += update(func(x *tree.Tx) (err error) {
			for _, id := range ids {
				err = errors.Join(err, x.Discard(deferredTable, deferredKey(id)))
			}
			return err
		})
	}
	if dirty > len(live)/2 {
		t.Errorf("%d deletes dirtied %d pages", len(live), dirty)
	}
	if _, used := tr.Size(); used > 20*size {
		t.Errorf("%d KiB in use without a live row", used>>10)
	}
}

func TestRemoveDeletedFreesRowsBesideLiveOnes(t *testing.T) {
	tr := open(t, filepath.Join(t.TempDir(), "tree"), deferredOptions)
	const n, size = 2000, 950 // four rows share a leaf
	for _, change := range []func(x *tree.Tx, id int) error{
		func(x *tree.Tx, id int) error { return x.Put(deferredTable, deferredKey(id), make([]byte, size)) },
		func(x *tree.Tx, id int) error {
			if id%4 == 0 {
				return nil
			}
			return x.Discard(deferredTable, deferredKey(id))
		},
	} {
		err := tr.Update(func(x *tree.Tx) (err error) {
			for id := range n {
				err = errors.Join(err, change(x, id))
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	_, before := tr.Size()
	for range 20 {
		if err := tr.RemoveDeleted(); err != nil {
			t.Fatal(err)
		}
	}
	if _, after := tr.Size(); before < n*size || after > before*2/3 {
		t.Errorf("%d KiB in use before and %d KiB after, for %d KiB of live rows", before>>10, after>>10, n/4*size>>10)
	}
}

func TestRemoveDeletedGivesUpOnCorruptLeaves(t *testing.T) {
	path := filepath.Join(t.TempDir(), "tree")
	tr := open(t, path, deferredOptions)
	const n = 1600
	must(t, tr.Update(func(x *tree.Tx) (err error) {
		for id := range n {
			value := make([]byte, 950)
			if id >= 100 && id < n-100 {
				copy(value, "to be corrupted")
			}
			err = errors.Join(err, x.Put(deferredTable, deferredKey(id), value))
		}
		return err
	}), tr.Update(func(x *tree.Tx) (err error) {
		for id := range n {
			if id%4 != 0 {
				err = errors.Join(err, x.Discard(deferredTable, deferredKey(id)))
			}
		}
		return err
	}), tr.Close())
	file, err := os.ReadFile(path)
	for page := range slices.Chunk(file, 4096) {
		if bytes.Contains(page, []byte("to be corrupted")) {
			copy(page[16:], bytes.Repeat([]byte{0xff}, 16)) // the first element
		}
	}
	must(t, err, os.WriteFile(path, file, 0o600))
	tr = open(t, path, deferredOptions)
	_, before := tr.Size()
	for range 30 {
		must(t, tr.RemoveDeleted())
	}
	if _, after := tr.Size(); after >= before {
		t.Errorf("%d bytes in use before and %d after, expected the intact leaves to shrink", before, after)
	}
	file, err = os.ReadFile(path)
	must(t, err, tr.RemoveDeleted())
	if again, err := os.ReadFile(path); err != nil || !bytes.Equal(again, file) {
		t.Errorf("the file is still written: %v", err)
	}
}
