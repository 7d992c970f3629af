package storage_test

import (
	"context"
	"flag"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/storage"
)

var floodSize = flag.Int("flood.messages", 1_000_000, "messages in the flooded queue of BenchmarkTargetFloodedQueue")

var flooded = []byte("flooded")

func fillFlooded(tb testing.TB, s *storage.Store, n int, request func() storage.PutRequest) {
	c := s.NewSession()
	defer c.Close()
	for i := range n {
		_, err := c.Enqueue(flooded, request())
		if err == nil && (i%1000 == 0 || i == n-1) {
			err = c.Commit()
		}
		if err != nil {
			tb.Fatal(err)
		}
	}
}

func floodCounts(s *storage.Store) storage.QueueStats {
	counts, _ := s.Queue(flooded)
	return counts
}

// A job that is due after a flood in another queue is delivered before most of that flood has been handled.
func TestFloodDoesNotDelayOtherQueues(t *testing.T) {
	const size = 12_000
	for _, tt := range []struct {
		name            string
		expires, onDisk bool
		memory          int64
	}{
		{name: "due, in memory"},
		{name: "due, on disk", onDisk: true},
		{name: "due, short of memory", onDisk: true, memory: 1 << 20},
		{name: "expiry", expires: true, onDisk: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dir, o := t.TempDir(), storage.Options{Memory: tt.memory, Window: 64, Sync: storage.SyncNever, MinFreeDisk: 1}
				s, err := storage.OpenPassive(dir, o)
				noErrors(t, err)
				if tt.onDisk {
					storage.StartBackground(s)
				}
				at := time.Now().Add(time.Hour)
				fillFlooded(t, s, size, func() storage.PutRequest {
					if tt.expires {
						return storage.PutRequest{Expire: at}
					}
					return storage.PutRequest{Delay: time.Until(at)}
				})
				putReq(t, s.NewSession(), "q", storage.PutRequest{Delay: time.Until(at) + time.Second})
				if tt.onDisk {
					noErrors(t, s.Checkpoint(t.Context()), s.Close())
					s, err = storage.OpenPassive(dir, o)
					noErrors(t, err)
				}
				defer s.Close()

				handled := int64(-1)
				s.NewSession().Wait([][]byte{q}, []storage.ReserveOptions{{}}, func() {
					counts := floodCounts(s)
					handled = counts.Ready
					if tt.expires {
						handled = counts.DeadExpired
					}
				})
				if tt.memory > 0 { // the flood fills the memory, and no checkpoint frees it
					time.Sleep(time.Until(at))
					noErrors(t, storage.RunTimers(s))
				}
				time.Sleep(time.Until(at) + time.Second)
				noErrors(t, storage.RunTimers(s))
				if handled < 0 || handled > size/2 {
					t.Errorf("the job was delivered after %d of %d messages of the flood (-1: never)", handled, size)
				}
			})
		})
	}
}

// BenchmarkTargetFloodedQueue measures how late jobs are while another queue is flooded. Delayed jobs are read from disk, and plain ones are
// timed from the start of their enqueue.
func BenchmarkTargetFloodedQueue(b *testing.B) {
	n, body := *floodSize, make([]byte, 200)
	plain := func(time.Time) storage.PutRequest { return storage.PutRequest{Body: body} }
	for _, f := range []struct {
		name    string
		request func(at time.Time) storage.PutRequest
		start   func(s *storage.Store) error
		over    func(storage.QueueStats) bool
	}{
		{"due", func(at time.Time) storage.PutRequest { return storage.PutRequest{Body: body, Delay: time.Until(at)} }, nil,
			func(c storage.QueueStats) bool { return c.Delayed == 0 }},
		{"expiry", func(at time.Time) storage.PutRequest { return storage.PutRequest{Body: body, Expire: at} }, nil,
			func(c storage.QueueStats) bool { return c.Items == 0 }},
		{"purge", plain, func(s *storage.Store) error {
			if _, err := s.Purge(flooded); err != nil {
				return err
			}
			return s.Checkpoint(context.Background()) // deletes the rows
		}, func(c storage.QueueStats) bool { return c.Items == 0 }},
		{"redrive", func(time.Time) storage.PutRequest { return storage.PutRequest{Body: body, Delay: time.Hour} }, func(s *storage.Store) error {
			_, err := s.StartAction(context.Background(), storage.ActionRequest{Queue: string(flooded), State: storage.Delayed, Expect: int64(n)})
			return err
		}, func(c storage.QueueStats) bool { return c.Delayed == 0 }},
	} {
		b.Run(f.name, func(b *testing.B) {
			for b.Loop() {
				dir, o := b.TempDir(), storage.Options{SegmentBytes: 64 << 20}
				s := open(b, dir, o)
				at := time.Now().Add(2*time.Second + time.Duration(n)*15*time.Microsecond)
				fillFlooded(b, s, n, func() storage.PutRequest { return f.request(at) })
				for due, c := at, s.NewSession(); due.Before(at.Add(time.Minute)); due = due.Add(200 * time.Millisecond) {
					putReq(b, c, "q", storage.PutRequest{Body: fmt.Append(nil, due.UnixNano()), Delay: time.Until(due)})
				}
				if err := s.Close(); err != nil {
					b.Fatal(err)
				}
				if s = open(b, dir, o); time.Now().After(at) {
					b.Fatal("the machine is too slow: the flood began before its setup had ended")
				}
				time.Sleep(time.Until(at) - 100*time.Millisecond)
				worst := worstLateness(b, s, func() {
					if time.Sleep(time.Until(at)); f.start != nil {
						if err := f.start(s); err != nil {
							b.Error(err)
							return
						}
					}
					for !f.over(floodCounts(s)) {
						time.Sleep(50 * time.Millisecond)
					}
					b.ReportMetric(time.Since(at).Seconds(), "flood-s")
				})
				b.ReportMetric(float64(worst.Milliseconds()), "late-ms")
				testmode.Target(b, "the latest job", worst, 100*time.Millisecond)
			}
		})
	}
}

// worstLateness enqueues a job to q every 20 ms during flood and a second beyond, and works on q. Each body is the time when its job is due.
func worstLateness(b *testing.B, s *storage.Store, flood func()) (worst time.Duration) {
	ctx, stop := context.WithCancel(b.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		for c := s.NewSession(); ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
			put(b, c, "q", fmt.Sprint(time.Now().UnixNano()))
		}
	})
	wg.Go(func() {
		for c := s.NewSession(); ; {
			w, woken := wait(c, storage.ReserveOptions{})
			select {
			case <-ctx.Done():
				return
			case <-woken:
			}
			if _, d, ok, _ := w.Take(); ok {
				due, _ := strconv.ParseInt(string(d.Body), 10, 64)
				worst = max(worst, time.Since(time.Unix(0, due)))
				ack(b, c, "q")
			}
		}
	})
	flood()
	time.Sleep(time.Second)
	stop()
	wg.Wait()
	return worst
}
