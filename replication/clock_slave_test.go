package replication_test

import (
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
)

func TestSlavesWithWrongClocks(t *testing.T) {
	for _, shift := range []time.Duration{2 * time.Hour, -2 * time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			m := newNode(t, 1, quick()).lead()
			middle := newNode(t, 2, quick()).follow(pipe(m))
			time.Sleep(5 * time.Second)
			last := newNode(t, 3, quick()).follow(pipe(middle))
			time.Sleep(5 * time.Second)

			middle.current().Clock().Shift(shift)
			last.current().Clock().Shift(shift)
			time.Sleep(5 * time.Second)
			if got := last.current().Clock().ExpiredUpTo(); time.Since(time.UnixMilli(got)).Abs() > time.Second {
				t.Errorf("shift %v: the end of the chain takes its master's time for %d, want %d", shift, got, time.Now().UnixMilli())
			}

			putDelayedOnce(t, m.current())
			time.Sleep(15 * time.Second)

			for _, slave := range []*node{last, middle} {
				st := slave.current()
				if err := st.Checkpoint(t.Context()); err != nil {
					t.Fatal(err)
				}
				st.Clock().Shift(0)
				slave.promote()
				putDelayedOnce(t, st)
				if q, _ := st.Queue([]byte("q")); q.Ready != 0 || q.Delayed != 1 {
					t.Errorf("shift %v: slave %d has %d ready and %d delayed jobs, want 0 and 1", shift, slave.sid, q.Ready, q.Delayed)
				}
			}
		})
	}
}

// putDelayedOnce enqueues a job that is due in an hour, always with the same dedup ID.
func putDelayedOnce(t *testing.T, st *storage.Store) {
	t.Helper()
	c := st.NewSession()
	defer c.Close()
	if _, err := c.Enqueue([]byte("q"), storage.PutRequest{Delay: time.Hour, Dedup: []byte("id")}); err != nil {
		t.Fatal(err)
	}
	if err := c.Commit(); err != nil {
		t.Fatal(err)
	}
}
