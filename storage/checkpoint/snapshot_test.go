package checkpoint_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"qserver/storage/checkpoint"
	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

func TestAdoptCopyAcceptsEarlierLoss(t *testing.T) {
	path := filepath.Join(t.TempDir(), "tree")
	put := func(body string, ids ...uint64) {
		t.Helper()
		tr, err := tree.Open(path, tree.Options{Tables: schema.Specs()})
		if err != nil {
			t.Fatal(err)
		}
		err = tr.Update(func(tx *tree.Tx) error {
			err := tx.Pack()
			for _, id := range ids {
				err = errors.Join(err, tx.Put(schema.Messages, schema.MessageKey(1, queue.LaneReady, 0, id), []byte(body)))
			}
			return err
		})
		if err = errors.Join(err, tr.Close()); err != nil {
			t.Fatal(err)
		}
	}
	put("first body", 1, 3)
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	b[bytes.Index(b, []byte("first body"))-1] ^= 1 // its key
	if err := os.WriteFile(path, b, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := checkpoint.AdoptSnapshot(path, [16]byte{}, "master", nil); err == nil {
		t.Error("a copy with a corrupt block was adopted")
	}
	put("rewrites the block", 3)
	if _, err := checkpoint.AdoptSnapshot(path, [16]byte{}, "master", nil); err != nil {
		t.Error(err)
	}
}
