package tree_test

import (
	"errors"
	"path/filepath"
	"testing"

	"qserver/storage/tree"
)

// A version that knows only the earlier stages opens a file, and its copies, until a later stage gets a row.
func TestLazyStages(t *testing.T) {
	specs := []tree.TableSpec{
		{Name: "eager", Packable: true},
		{Name: "lazy", Lazy: true},
		{Name: "later", Lazy: true, Stage: 1, Packable: true},
	}
	dir := t.TempDir()
	tr, err := tree.Open(filepath.Join(dir, "tree"), tree.Options{Tables: specs})
	if err != nil {
		t.Fatal(err)
	}
	defer tr.Close()
	k := []byte("key")
	for _, step := range []struct {
		name   string
		change func(*tree.Tx) error
		listed int
		rows   int64 // of the last table
	}{
		{"pack", (*tree.Tx).Pack, 2, 0},
		{"put into stage 0", func(x *tree.Tx) error { return x.Put(1, k, nil) }, 2, 0},
		{"discard from stage 1", func(x *tree.Tx) error { return x.Discard(2, k) }, 2, 0},
		{"put into stage 1", func(x *tree.Tx) error { return x.Put(2, k, nil) }, 3, 1},
		{"put into stage 0 again", func(x *tree.Tx) error { return x.Put(1, k, k) }, 3, 1},
	} {
		path := filepath.Join(dir, step.name)
		if err := errors.Join(tr.Update(step.change), tr.CopyFile(tr.View, path, nil)); err != nil {
			t.Fatalf("%s: %v", step.name, err)
		}
		for known := 1; known <= len(specs); known++ {
			rep, err := tree.Check(path, tree.Options{Tables: specs[:known]}, nil, nil)
			if errors.Is(err, tree.ErrNewerFormat) != (known < step.listed) || len(rep.Problems) > 0 {
				t.Errorf("%s: a version with %d tables: error %v, problems %v", step.name, known, err, rep.Problems)
			}
			if known == len(specs) && rep.Rows[2] != step.rows {
				t.Errorf("%s: the copy has %d rows in the last table, expected %d", step.name, rep.Rows[2], step.rows)
			}
		}
	}
}
