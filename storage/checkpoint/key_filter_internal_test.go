package checkpoint

import (
	"errors"
	"log/slog"
	"path/filepath"
	"strconv"
	"testing"

	"qserver/storage/schema"
	"qserver/storage/tree"
)

// The table is too large for one step of a scan, and gets keys between the steps.
func TestKeyFilterMissesNoKey(t *testing.T) {
	f, err := Open(filepath.Join(t.TempDir(), "tree"), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	const queueNum = 1
	keys := 0
	write := func(count int, note func(rowKey []byte)) {
		err := f.Update(func(tx *tree.Tx) (err error) {
			for end := keys + count; keys < end && err == nil; keys++ {
				rowKey := schema.AppendKeyRow(nil, queueNum, strconv.Itoa(keys), 1)
				note(rowKey)
				err = tx.Put(schema.Keys, rowKey, []byte{0})
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}

	write(keyScanRows+1000, func([]byte) {}) // as before a start
	for step := range 4 {                    // one scan finds the size, and the next one uses it
		f.RenewKeyFilter(8 << 20)
		write(100, f.keys.add)
		for key := range keys {
			if !f.MayHaveKey(queueNum, strconv.Itoa(key)) {
				t.Fatalf("after step %d, the filter lacks key %d", step, key)
			}
		}
	}

	wrong := 0
	for key := range 500 {
		if f.MayHaveKey(queueNum, "new"+strconv.Itoa(key)) || f.MayHaveKey(queueNum+1, strconv.Itoa(key)) {
			wrong++
		}
	}
	if wrong > 10 {
		t.Errorf("the filter matches %d of 1,000 absent keys, want at most 10", wrong)
	}
}

// A lookup skips a corrupt row, and so finds keys that the scan has not reached.
func TestKeyFilterIgnoresAFailedScan(t *testing.T) {
	f, err := Open(filepath.Join(t.TempDir(), "tree"), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	err = f.Update(func(tx *tree.Tx) error {
		corrupt, intact := schema.AppendKeyRow(nil, 1, "a", 1), schema.AppendKeyRow(nil, 2, "a", 2)
		return errors.Join(tx.Put(schema.Keys, corrupt, nil), tx.Put(schema.Keys, intact, []byte{0}))
	})
	if err != nil {
		t.Fatal(err)
	}

	f.RenewKeyFilter(8 << 20)
	if !f.MayHaveKey(2, "a") {
		t.Error("the filter lacks the key that follows a corrupt row")
	}
}
