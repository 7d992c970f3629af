package checkpoint_test

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"qserver/e2e/support/testmode"
	"qserver/storage/checkpoint"
	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

// Transactions are atomic, so the files after each one are all that a power cut can leave.
func TestIndexIDsSurvivesPowerCuts(t *testing.T) {
	const n = 40_000
	must := func(errs ...error) {
		t.Helper()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
	}
	path, log := filepath.Join(t.TempDir(), "tree"), slog.New(slog.DiscardHandler)
	f, err := checkpoint.Open(path, log)
	must(err)
	want := make(map[string]bool)
	must(f.Update(func(tx *tree.Tx) (err error) {
		for i, id := range testmode.Rand(t).Perm(n) {
			lane := [10]queue.TreeLane{0, 1, 1, 1, 1, 1, 1, 1, 2, 2}[i/1000%10]
			key := schema.MessageKey(uint32(1+i/10_000), lane, uint64(i), uint64(1+id))
			if lane != queue.LaneReady {
				want[string(key)] = true
			}
			err = errors.Join(err, tx.Put(schema.Messages, key, schema.NoMessage))
		}
		return err
	}))
	files, last := []string{path}, int64(0)
	must(f.IndexIDs(func(done int64) {
		image, err := os.ReadFile(path)
		must(err)
		files, last = append(files, fmt.Sprint(path, done)), done
		must(os.WriteFile(files[len(files)-1], image, 0o600))
	}), f.Close())
	if len(files) < 3 || last != int64(len(want)) {
		t.Fatalf("progress reached %d of %d messages in %d steps", last, len(want), len(files)-1)
	}
	for _, file := range files {
		f, err := checkpoint.Open(file, log)
		must(err)
		restarted, found := false, 0
		must(f.IndexIDs(func(int64) { restarted = true }), f.View(func(v *tree.View) error {
			return v.Scan(schema.IDs, nil, nil, func(key, value []byte) error {
				message, err := schema.DecodeID(key, value)
				if found++; !want[string(message)] {
					return fmt.Errorf("row %x leads to %x", key, message)
				}
				return err
			})
		}), f.Close())
		if found != len(want) || restarted != (file != path) {
			t.Errorf("%s: %d of %d IDs; restarted: %v", file, found, len(want), restarted)
		}
	}
}
