package storage_test

import (
	"testing"
	"time"

	"qserver/storage"
)

func TestExpiredOnArrivalIsCounted(t *testing.T) {
	dir := t.TempDir()
	s := open(t, dir, storage.Options{})
	c := s.NewSession()
	for _, p := range []storage.PutRequest{{}, {DueMS: time.Now().Add(time.Hour).UnixMilli(), Imported: true}, {Group: "g"}, {Key: "k", Mode: storage.PutAdd, Body: []byte("job")}, {Dedup: []byte("d")}} {
		p.Expire = time.Now().Add(-time.Hour)
		putReq(t, c, "q", p)
	}
	putReq(t, c, "q", storage.PutRequest{Dedup: []byte("d")}) // a corrected request is no duplicate
	c.Close()
	for range 2 {
		if got, _ := s.Queue(q); got.TotalItems != 6 || got.DeadExpired != 5 || got.Items != 1 || got.Ready != 1 {
			t.Errorf("got %d enqueued, %d expired, %d live, %d ready; want 6, 5, 1, 1", got.TotalItems, got.DeadExpired, got.Items, got.Ready)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		s = open(t, dir, storage.Options{})
	}
}
