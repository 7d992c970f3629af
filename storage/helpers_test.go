package storage_test

import (
	"fmt"
	"os"
	"path/filepath"
	"qserver/e2e/support/testdisk"
	"qserver/e2e/support/testshape"
	"qserver/storage"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestMain(m *testing.M) {
	testdisk.UseMemory()
	os.Exit(m.Run())
}

const testMaster = "master:1978"

var q = []byte("q")

func open(t testing.TB, dir string, o storage.Options) *storage.Store {
	t.Helper()
	if o.SegmentBytes == 0 {
		o.SegmentBytes = 1 << 20
	}
	if o.MinFreeDisk == 0 {
		o.MinFreeDisk = 1
	}
	s, err := storage.Open(dir, o)
	if err != nil {
		t.Fatalf("Open: %v", err)
	}
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Errorf("Close: %v", err)
		}
	})
	return s
}

func put(t testing.TB, c *storage.Session, q, body string) uint64 {
	t.Helper()
	return putReq(t, c, q, storage.PutRequest{Body: []byte(body), Priority: storage.DefaultPriority})
}

func putReq(t testing.TB, c *storage.Session, q string, p storage.PutRequest) uint64 {
	t.Helper()
	id, err := c.Enqueue([]byte(q), testshape.Apply(p))
	if err != nil {
		t.Fatalf("Enqueue: %v", err)
	}
	if err := c.Commit(); err != nil {
		t.Fatalf("Commit: %v", err)
	}
	return id
}

// putMany enqueues m0, m1, … of about size bytes each.
func putMany(t testing.TB, s *storage.Store, q string, n, size int) {
	t.Helper()
	c := s.NewSession()
	defer c.Close()
	pad := strings.Repeat("x", size)
	for i := range n {
		if _, err := c.Enqueue([]byte(q), testshape.Apply(storage.PutRequest{Body: fmt.Appendf(nil, "m%d %s", i, pad), Priority: storage.DefaultPriority})); err != nil {
			t.Fatalf("Enqueue: %v", err)
		}
	}
	if err := c.Commit(); err != nil {
		t.Fatalf("Commit: %v", err)
	}
}

func get(t testing.TB, c *storage.Session, q string) (string, bool) {
	t.Helper()
	d, ok, err := c.Reserve([]byte(q), storage.ReserveOptions{})
	if err != nil {
		t.Fatalf("Reserve: %v", err)
	}
	return string(d.Body), ok
}

func reserve(t testing.TB, c *storage.Session, o storage.ReserveOptions) storage.Delivery {
	t.Helper()
	d, ok, err := c.Reserve(q, o)
	if err != nil || !ok {
		t.Fatalf("Reserve: %v %v", ok, err)
	}
	return d
}

func ack(t testing.TB, c *storage.Session, q string) {
	t.Helper()
	if err := c.Ack([]byte(q), storage.Pick{}); err != nil {
		t.Fatalf("Ack: %v", err)
	}
	if err := c.Commit(); err != nil {
		t.Fatalf("Commit: %v", err)
	}
}

// drain takes and acks everything of q and returns the bodies.
func drain(t testing.TB, s *storage.Store, q string) []string {
	t.Helper()
	c := s.NewSession()
	defer c.Close()
	var bodies []string
	for {
		b, ok := get(t, c, q)
		if !ok {
			return bodies
		}
		bodies = append(bodies, b)
		ack(t, c, q)
	}
}

// wait lets a session wait for q and returns what is closed once it is woken.
func wait(c *storage.Session, o storage.ReserveOptions) (*storage.Waiter, chan struct{}) {
	woken := make(chan struct{})
	return c.Wait([][]byte{q}, []storage.ReserveOptions{o}, func() { close(woken) }), woken
}

// waitFor waits until cond holds, at most a minute.
func waitFor(t testing.TB, what string, cond func() bool) {
	t.Helper()
	for end := time.Now().Add(time.Minute); !cond(); {
		if time.Now().After(end) {
			t.Fatalf("not within a minute: %s", what)
		}
		select {
		case <-t.Context().Done():
		case <-time.After(time.Millisecond):
		}
	}
}

func wantCounts(t testing.TB, s *storage.Store, q string, items, ready, reserved int64) {
	t.Helper()
	st, _ := s.Queue([]byte(q))
	if st.Items != items || st.Ready != ready || st.Reserved != reserved {
		t.Fatalf("counts of %s: items %d ready %d reserved %d, want %d %d %d", q, st.Items, st.Ready, st.Reserved, items, ready, reserved)
	}
	if got := st.TotalAcked + st.TotalPurged + st.TotalExpired + st.Items + st.Dead; got != st.TotalItems {
		t.Fatalf("I9 of %s: %d enqueued, %d accounted for: %+v", q, st.TotalItems, got, st)
	}
}

// wantInOrder compares bodies with m0, m1, … as putMany enqueues them.
func wantInOrder(t testing.TB, got []string, n int) {
	t.Helper()
	for i := range min(n, len(got)) {
		if want := fmt.Sprintf("m%d ", i); !strings.HasPrefix(got[i], want) {
			t.Fatalf("message %d is %.20q, want %q", i, got[i], want)
		}
	}
	if len(got) != n {
		t.Fatalf("got %d messages, want %d", len(got), n)
	}
}

// segments are the log's files in order.
func segments(t testing.TB, dir string) []string {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(dir, "ulog", "*.ulog"))
	if err != nil || len(names) == 0 {
		t.Fatalf("no log in %s: %v", dir, err)
	}
	slices.Sort(names)
	return names
}
