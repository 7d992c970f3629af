package storage_test

import (
	"bytes"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
	"qserver/storage/datadir"
)

// A message that waits for its retry is no reason to write and sync the tree.
func TestIdleStoreWithRetryWritesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		s, err := storage.Open(dir, storage.Options{SegmentBytes: 1 << 20, MinFreeDisk: 1})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		c := s.NewSession()
		defer c.Close()
		put(t, c, "q", "job")
		failNext(t, c, "boom", 2*time.Minute)
		noErrors(t, c.Commit())
		treeAfter := func(wait time.Duration) []byte {
			time.Sleep(wait)
			synctest.Wait()
			b, err := os.ReadFile(datadir.TreePath(dir))
			noErrors(t, err)
			return b
		}
		if !bytes.Equal(treeAfter(time.Minute), treeAfter(10*time.Second)) {
			t.Error("the tree was written although nothing happened")
		}
		time.Sleep(time.Minute)
		if body, _ := get(t, c, "q"); body != "job" {
			t.Errorf("got %q after the backoff, want the job", body)
		}
	})
}
