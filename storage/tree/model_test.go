package tree_test

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"testing"

	"qserver/e2e/support/testmode"
	"qserver/storage/tree"
)

var _ = testmode.SeedFlag("seed")

// model is the content of a tree: rows by table number and key.
type model map[string]string

func rowKey(table int, key []byte) string { return string(rune('A'+table)) + string(key) }

// content reads all of a tree.
func content(tr *tree.Tree) (model, error) {
	m := model{}
	err := tr.View(func(v *tree.View) error {
		for table := range tables {
			if err := v.Scan(table, nil, nil, func(k, value []byte) error {
				m[rowKey(table, k)] = string(value)
				return nil
			}); err != nil {
				return err
			}
		}
		return nil
	})
	return m, err
}

// checkFile fails the test unless the file holds and has just what m has.
func checkFile(t testing.TB, path string, m model) {
	t.Helper()
	got, last := model{}, ""
	report, err := tree.Check(path, tree.Options{Tables: tables}, nil, func(table int, k, value []byte) error {
		if rowKey(table, k) <= last {
			t.Errorf("row %q follows %q", rowKey(table, k), last)
		}
		last = rowKey(table, k)
		got[last] = string(value)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range report.Problems {
		t.Error(p)
	}
	if !maps.Equal(got, m) {
		t.Errorf("the file has %d rows that differ from the model's %d", len(got), len(m))
	}
}

// randomUpdate changes tree and model alike.
func randomUpdate(tr *tree.Tree, m model, r *rand.Rand) error {
	changed := maps.Clone(m)
	failing := r.IntN(10) == 0
	boom := errors.New("boom")
	keys := slices.Sorted(maps.Keys(m))
	err := tr.Update(func(x *tree.Tx) error {
		for range 1 + r.IntN(4) {
			if err := randomRun(x, changed, keys, r); err != nil {
				return err
			}
		}
		if failing {
			return boom
		}
		return nil
	})
	if failing && errors.Is(err, boom) {
		return nil
	}
	if err == nil {
		clear(m)
		maps.Copy(m, changed)
	}
	return err
}

// randomRun puts or deletes a run of rows, ascending or not.
func randomRun(x *tree.Tx, m model, keys []string, r *rand.Rand) error {
	n := 1 + r.IntN(1<<r.IntN(9))
	group, from, step := r.IntN(5), r.IntN(3000), 1+r.IntN(3)
	if r.IntN(4) == 0 {
		step = -step
	}
	kind := r.IntN(6)
	for i := range n {
		table, k := r.IntN(8)/7, key(group, from+n*3+i*step)
		if k[len(k)-1] == '7' && k[len(k)-2] < '4' { // long enough for branches with overflow pages
			k = append(k, bytes.Repeat([]byte("k"), 900)...)
		}
		if kind == 5 && len(keys) > 0 { // rows that exist, at random
			old := keys[r.IntN(len(keys))]
			table, k = int(old[0]-'A'), []byte(old[1:])
		}
		if kind < 3 {
			value := bytes.Repeat([]byte{byte(i)}, r.IntN(40))
			if r.IntN(200) == 0 {
				value = bytes.Repeat([]byte{byte(i)}, r.IntN(9000))
			}
			store := x.Put
			if _, exists := m[rowKey(table, k)]; !exists && kind == 0 {
				store = x.Insert
			}
			if err := store(table, k, value); err != nil {
				return err
			}
			m[rowKey(table, k)] = string(value)
			continue
		}
		want, exists := m[rowKey(table, k)]
		got, found, err := x.Get(table, k)
		if err != nil || found != exists || string(got) != want {
			return errors.Join(err, fmt.Errorf("get %s: %d bytes, %v; want %d, %v", k, len(got), found, len(want), exists))
		}
		if i%2 == 0 {
			got, found, err = x.Delete(table, k)
		} else {
			err = x.Discard(table, k)
		}
		if err != nil || found != exists || string(got) != want {
			return errors.Join(err, fmt.Errorf("delete %s: %d bytes, %v; want %d, %v", k, len(got), found, len(want), exists))
		}
		delete(m, rowKey(table, k))
	}
	return nil
}

func TestModel(t *testing.T) {
	t.Parallel()
	t.Run("plain", func(t *testing.T) { testModel(t, func(*tree.Tree, int) {}) })
	for name, stress := range map[string]bool{"packed": false, "tiny runs": true} {
		t.Run(name, func(t *testing.T) {
			mostRuns := 0
			testModel(t, func(tr *tree.Tree, round int) {
				if stress {
					tr.StressRuns()
				}
				if round == 5 { // so that there are plain rows too
					pack(t, tr)
				}
				for range round % 4 * 5 {
					if _, err := tr.Merge(2000); err != nil {
						t.Fatal(err)
					}
				}
				mostRuns = max(mostRuns, tr.RunStats(messages).Runs)
			})
			if stress && mostRuns < 3 {
				t.Errorf("there were at most %d runs", mostRuns)
			}
		})
	}
}

// testModel compares a tree with a map. prepare runs before each round.
func testModel(t *testing.T, prepare func(tr *tree.Tree, round int)) {
	r := testmode.Rand(t)
	rounds := 200
	if testmode.Reduced() {
		rounds = 40
	}
	path := filepath.Join(t.TempDir(), "tree")
	m := model{}
	tr := open(t, path, tree.Options{PageSize: 1024 << r.IntN(3)})
	for round := range rounds {
		prepare(tr, round)
		if err := randomUpdate(tr, m, r); err != nil {
			t.Fatalf("round %d: %v", round, err)
		}
		got, err := content(tr)
		if err != nil || !maps.Equal(got, m) {
			t.Fatalf("round %d: %d rows, %v; want %d", round, len(got), err, len(m))
		}
		checkCounts(t, tr, m)
		checkRange(t, tr, m, r)
		switch r.IntN(20) {
		case 0:
			if err := tr.Shrink(); err != nil {
				t.Fatal(err)
			}
		case 1:
			tr.DropPages()
		case 2, 3:
			if err := tr.Close(); err != nil {
				t.Fatal(err)
			}
			checkFile(t, path, m)
			tr = open(t, path, tree.Options{})
		}
		if t.Failed() {
			t.Fatalf("in round %d", round)
		}
	}
	if err := tr.Close(); err != nil {
		t.Fatal(err)
	}
	checkFile(t, path, m)
}

// checkRange reads a random range of keys with a scan, and with lookups in random order.
func checkRange(t *testing.T, tr *tree.Tree, m model, r *rand.Rand) {
	t.Helper()
	group, first := r.IntN(5), r.IntN(3500)
	from, to := key(group, first), key(group, first+200)
	var got, want []string
	for k := range m {
		if k >= rowKey(messages, from) && k < rowKey(messages, to) {
			want = append(want, k)
		}
	}
	slices.Sort(want)
	err := tr.View(func(v *tree.View) error {
		for _, i := range r.Perm(200) {
			k := key(group, first+i)
			want, exists := m[rowKey(messages, k)]
			if value, found, err := v.Get(messages, k); err != nil || found != exists || string(value) != want {
				t.Errorf("get %s: %d bytes, %v, %v; want %d, %v", k, len(value), found, err, len(want), exists)
			}
		}
		return v.Scan(messages, from, to, func(k, _ []byte) error {
			got = append(got, rowKey(messages, k))
			return nil
		})
	})
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("scan from %s: got %q, %v, want %q", from, got, err, want)
	}
}

func checkCounts(t *testing.T, tr *tree.Tree, m model) {
	t.Helper()
	want := map[string]uint64{}
	for k := range m {
		if k[0] == 'A' {
			want[k[1:5]]++
		}
	}
	err := tr.View(func(v *tree.View) error {
		for group := range 6 {
			g := fmt.Sprintf("%04d", group)
			if got, err := v.Count(messages, []byte(g)); err != nil || got != want[g] {
				t.Errorf("group %s: got %d, %v, want %d", g, got, err, want[g])
			}
		}
		return nil
	})
	if err != nil {
		t.Error(err)
	}
}
