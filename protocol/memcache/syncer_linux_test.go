//go:build !portable

package memcache

import (
	"slices"
	"testing"
	"testing/synctest"

	"qserver/e2e/support/faultfs"
	"qserver/storage"
)

// An fsync releases exactly the connections that it covered, even behind one that needs the next fsync.
func TestSyncerReleasesCoveredConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, err := storage.Open(t.TempDir(), storage.Options{Sync: storage.SyncEnqueue, FS: faultfs.New(), SegmentBytes: 1 << 20})
		if err != nil {
			t.Fatal(err)
		}
		defer store.Close()
		enqueue := func() *conn {
			c := &conn{session: store.NewSession()}
			if _, err := c.session.Enqueue([]byte("q"), storage.PutRequest{}); err != nil {
				t.Fatal(err)
			}
			return c
		}
		first, covered := enqueue(), enqueue()
		if err := first.session.Commit(); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		later := enqueue()
		s := syncer{waiting: []*conn{first, later, covered}}
		if done, next := s.takeCommitted(false); !slices.Equal(done, []*conn{first, covered}) || next != later {
			t.Errorf("got %v and next %p, want [%p %p] and %p", done, next, first, covered, later)
		}
		if done, next := s.takeCommitted(true); !slices.Equal(done, []*conn{later}) || next != nil {
			t.Errorf("after a failure: got %v and next %p, want [%p] and none", done, next, later)
		}
	})
}

// The syncer may be in an earlier fsync, so a waiting worker gets its job before the producer goes there.
func TestDispatcherDeliversBeforeTheFsync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, err := storage.Open(t.TempDir(), storage.Options{Sync: storage.SyncEnqueue, FS: faultfs.New(), SegmentBytes: 1 << 20})
		if err != nil {
			t.Fatal(err)
		}
		defer store.Close()
		q, c := []byte("q"), &conn{session: store.NewSession(), dispatcher: new(dispatcher)}
		waiter := store.NewSession().Wait([][]byte{q}, []storage.ReserveOptions{{}}, func() {})
		synctest.Wait()
		if _, err := c.session.Enqueue(q, storage.PutRequest{}); err != nil {
			t.Fatal(err)
		}
		if next := c.tryCommitAndReply(); next != needsSync || !waiter.Done() {
			t.Errorf("got outcome %d and delivered %v, want %d and true", next, waiter.Done(), needsSync)
		}
	})
}
