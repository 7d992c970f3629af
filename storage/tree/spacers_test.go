package tree_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"qserver/storage/tree"
)

func TestHugeRowIsNotRewrittenWithOtherTables(t *testing.T) {
	const before, packed, after, huge = 0, 1, 2, 1 << 20
	specs := []tree.TableSpec{{Name: "before"}, tables[messages], {Name: "after"}}
	for hugeRows := 1; hugeRows <= 5; hugeRows++ {
		tr := open(t, filepath.Join(t.TempDir(), "tree"), tree.Options{Tables: specs, PageSize: 4096})
		update := func(change func(*tree.Tx) error) {
			t.Helper()
			if err := tr.Update(change); err != nil {
				t.Fatal(err)
			}
		}
		for n := range hugeRows { // the first one predates the spacers
			update(func(x *tree.Tx) error { return x.Put(packed, key(1, n), make([]byte, huge)) })
			pack(t, tr)
		}
		for _, state := range []string{"as written", "after Shrink"} {
			start := tr.BytesWritten()
			for n := range 10 {
				update(func(x *tree.Tx) (err error) {
					for table := before; table <= after; table++ {
						err = errors.Join(err, x.Put(table, key(2, n+1), nil), x.Discard(table, key(2, n)))
					}
					return err
				})
			}
			if written := tr.BytesWritten() - start; written >= huge {
				t.Errorf("%d huge rows, %s: small commits wrote %d bytes", hugeRows, state, written)
			}
			if err := tr.Shrink(); err != nil {
				t.Fatal(err)
			}
		}
	}
}

func TestHugeRowsAreWrittenOnce(t *testing.T) {
	const rows, huge = 8, 1 << 20
	path := filepath.Join(t.TempDir(), "tree")
	tr, want := open(t, path, tree.Options{}), model{}
	pack(t, tr)
	set := func(n, size int) { // size 0 deletes
		k, value := key(1, n), make([]byte, size)
		must(t, tr.Update(func(x *tree.Tx) error {
			if size == 0 {
				delete(want, rowKey(messages, k))
				return x.Discard(messages, k)
			}
			want[rowKey(messages, k)] = string(value)
			return x.Put(messages, k, value)
		}))
		must(t, readsExactly(tr, want))
	}
	start := tr.BytesWritten()
	for n := range rows {
		set(n, huge)
	}
	if written := tr.BytesWritten() - start; written > 3*rows*huge/2 {
		t.Errorf("%d rows of %d bytes wrote %d bytes", rows, huge, written)
	}
	for n, size := range []int{0, 10, huge / 2, huge + 1, 0} {
		set(n, size)
	}
	must(t, tr.Shrink(), tr.Close())
	checkFile(t, path, want)
	file, err := os.ReadFile(path)
	must(t, err)
	for n := range rows {
		if has := bytes.Contains(file, append(key(1, n), "\xff\xffspacer"...)); has != (n == 3 || n > 4) {
			t.Errorf("row %d has spacers: %v; want %v", n, has, !has)
		}
	}
}

// Each row fills a batch of the copy, and is too large for the pages that a rewrite of the previous one would free.
func TestShrinkWritesHugeRowsOnce(t *testing.T) {
	tr := open(t, filepath.Join(t.TempDir(), "tree"), tree.Options{})
	pack(t, tr)
	for n := range 3 {
		must(t, tr.Update(func(x *tree.Tx) error { return x.Put(messages, key(1, n), make([]byte, 4<<20+n<<17)) }))
	}
	must(t, tr.Shrink())
	if size, used := tr.Size(); size-used > 1<<20 {
		t.Errorf("%d of %d bytes are used; want at most 1 MiB free", used, size)
	}
}
