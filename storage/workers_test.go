package storage_test

import (
	"fmt"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/faultfs"
	"qserver/storage"
)

// TestWorkers plays a story and compares everything that is told of the workers after it.
func TestWorkers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, t.TempDir(), storage.Options{FS: faultfs.New()})
		session := func(name string) *storage.Session {
			c := s.NewSession()
			c.SetClient(storage.Client{Address: name + ":1", User: name})
			t.Cleanup(c.Close)
			return c
		}
		takes := func(c *storage.Session, q string, lease time.Duration) uint64 {
			t.Helper()
			d, ok, err := c.Reserve([]byte(q), storage.ReserveOptions{Lease: lease})
			if !ok || err != nil {
				t.Fatalf("Reserve: got %v, %v, want a message", ok, err)
			}
			return d.Receipt
		}
		began := time.Now()
		producer, holds, waits, idle, left, crashed := session("producer"), session("holds"), session("waits"), session("idle"), session("left"), session("crashed")
		for i := range 10 {
			put(t, producer, fmt.Sprint("q", i%2), "x")
		}
		takes(idle, "q0", 0)
		ack(t, idle, "q0")
		takes(left, "q0", 0)
		ack(t, left, "q0")
		takes(crashed, "q0", 0)
		takes(crashed, "q0", time.Hour) // its receipt lives on
		time.Sleep(time.Minute)
		left.Close()
		time.Sleep(time.Minute)
		crashed.Close()
		first := takes(holds, "q0", 0)
		time.Sleep(1500 * time.Millisecond)
		second := takes(holds, "q1", time.Minute)
		time.Sleep(time.Second)
		waits.Wait([][]byte{[]byte("empty")}, make([]storage.ReserveOptions, 1), func() {})

		at := func(d time.Duration) time.Time { return began.Add(d) }
		who := func(name string) storage.Client { return storage.Client{Address: name + ":1", User: name} }
		wantIdle := storage.Worker{Client: who("idle"), Since: began, Taken: 1, LastTaken: began, Queues: []string{"q0"}}
		wantHolds := storage.Worker{Client: who("holds"), Since: began, Taken: 2, LastTaken: at(121500 * time.Millisecond), Queues: []string{"q1", "q0"}, HeldCount: 2,
			Held: []storage.HeldMessage{
				{Queue: "q0", ID: 5, Receipt: first, Since: at(120 * time.Second), Deliveries: 1},
				{Queue: "q1", ID: 2, Receipt: second, Since: at(121500 * time.Millisecond), Lease: 59 * time.Second}}}
		wantWaits := storage.Worker{Client: who("waits"), Since: began, Queues: []string{"empty"}, Waiting: true}
		wantGone := []storage.Departure{
			{Client: who("crashed"), At: at(120 * time.Second), Queues: []string{"q0"}, Returned: 1},
			{Client: who("left"), At: at(60 * time.Second), Queues: []string{"q0"}}}
		compare := func(when string, want []storage.Worker, wantGone []storage.Departure) {
			t.Helper()
			got, gone := s.Workers()
			byName := make(map[string]storage.Worker)
			for _, w := range got {
				byName[w.User] = w
			}
			for _, w := range want {
				if !reflect.DeepEqual(byName[w.User], w) {
					t.Errorf("%s: got  %+v\nwant %+v", when, byName[w.User], w)
				}
			}
			if len(got) != len(want) {
				t.Errorf("%s: got %d workers, want %d: %+v", when, len(got), len(want), got)
			}
			if !reflect.DeepEqual(gone, wantGone) {
				t.Errorf("%s: gone are\n%+v, want\n%+v", when, gone, wantGone)
			}
		}
		compare("at first", []storage.Worker{wantIdle, wantHolds, wantWaits}, wantGone)
		for _, h := range wantHolds.Held {
			m, err := s.Message([]byte(h.Queue), h.ID, 0)
			if want := (storage.WorkerInfo{Client: who("holds"), Since: h.Since, Lease: h.Lease, Receipt: h.Receipt}); err != nil || *m.ReservedBy != want {
				t.Errorf("message %d is held by %+v, %v; want %+v", h.ID, m.ReservedBy, err, want)
			}
		}
		if st, _ := s.Queue([]byte("q0")); st.Working != 2 || st.Reserved != 2 {
			t.Errorf("%d work on %d messages of q0, want 2: a lease outlives its connection", st.Working, st.Reserved)
		}

		time.Sleep(59*time.Minute + 30*time.Second)
		wantHolds.Held, wantHolds.HeldCount = wantHolds.Held[:1], 1 // a lease has ended
		compare("an hour later", []storage.Worker{wantHolds, wantWaits}, wantGone[:1])
	})
}
