package storage_test

import (
	"fmt"
	"testing"

	"qserver/storage"
	"qserver/storage/replica"
	"qserver/storage/settings"
)

func openBench(b *testing.B, o storage.Options) *storage.Store {
	b.Helper()
	s, err := storage.Open(b.TempDir(), o)
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { s.Close() })
	return s
}

// BenchmarkEnqueue stores 200-byte bodies, some before each commit, as a pipeline does.
func BenchmarkEnqueue(b *testing.B) {
	for _, pipeline := range []int{1, 16, 256} {
		b.Run(fmt.Sprintf("pipeline=%d", pipeline), func(b *testing.B) {
			s := openBench(b, storage.Options{Sync: storage.SyncNever})
			c := s.NewSession()
			defer c.Close()
			b.ReportAllocs()
			n := 0
			for b.Loop() {
				_, err := c.Enqueue([]byte("q"), storage.PutRequest{Body: make([]byte, 200), Priority: storage.DefaultPriority})
				if err != nil {
					b.Fatal(err)
				}
				if n++; n%pipeline == 0 {
					if err := c.Commit(); err != nil {
						b.Fatal(err)
					}
				}
			}
		})
	}
}

// BenchmarkCycle stores, reserves and acks one message after the other. With a limit of deliveries these are counted in the log, too.
func BenchmarkCycle(b *testing.B) {
	for _, limit := range []string{"", "5"} {
		b.Run("max_deliveries="+limit, func(b *testing.B) {
			s := openBench(b, storage.Options{Sync: storage.SyncNever})
			if limit != "" {
				err := s.ChangeSettings(settings.Scope{Name: "q"}, func(v *settings.Values) error { return v.Parse("max_deliveries", limit) })
				if err != nil {
					b.Fatal(err)
				}
			}
			benchCycle(b, s)
		})
	}
}

func benchCycle(b *testing.B, s *storage.Store) {
	c := s.NewSession()
	defer c.Close()
	q := []byte("q")
	b.ReportAllocs()
	for b.Loop() {
		if _, err := c.Enqueue(q, storage.PutRequest{Body: make([]byte, 200), Priority: storage.DefaultPriority}); err != nil {
			b.Fatal(err)
		}
		if _, ok, err := c.Reserve(q, storage.ReserveOptions{}); !ok || err != nil {
			b.Fatalf("Reserve: got %v, %v, want a message", ok, err)
		}
		if err := c.Ack(q, storage.Pick{}); err != nil {
			b.Fatal(err)
		}
		if err := c.Commit(); err != nil {
			b.Fatal(err)
		}
	}
}

// BenchmarkEnqueueParallel has 64 sessions, each with one message at a time.
func BenchmarkEnqueueParallel(b *testing.B) {
	s := openBench(b, storage.Options{Sync: storage.SyncNever})
	b.SetParallelism(32)
	b.ReportAllocs()
	b.RunParallel(func(pb *testing.PB) {
		c := s.NewSession()
		defer c.Close()
		for pb.Next() {
			if _, err := c.Enqueue([]byte("q"), storage.PutRequest{Body: make([]byte, 200), Priority: storage.DefaultPriority}); err != nil {
				b.Error(err)
				return
			}
			if err := c.Commit(); err != nil {
				b.Error(err)
				return
			}
		}
	})
}

// BenchmarkCatchUp is a slave that decodes and applies records of 200 bytes, with its checkpoints; an op is a record.
func BenchmarkCatchUp(b *testing.B) {
	const records = 200_000
	master, err := storage.Open(b.TempDir(), storage.Options{Sync: storage.SyncNever})
	if err != nil {
		b.Fatal(err)
	}
	defer master.Close()
	path, err := master.WriteSnapshot("2", func(int64, int64) error { return nil })
	if err != nil {
		b.Fatal(path, err)
	}
	at := master.Position()
	c := master.NewSession()
	for range records {
		if _, err := c.Enqueue([]byte("q"), storage.PutRequest{Body: make([]byte, 200)}); err != nil {
			b.Fatal(err)
		}
	}
	if err := c.Commit(); err != nil {
		b.Fatal(err)
	}
	if err := master.Sync(); err != nil {
		b.Fatal(err)
	}
	f, err := master.OpenStream("2", at)
	if err != nil {
		b.Fatal(err)
	}
	defer f.Close()
	var payloads [][]byte
	ends := []replica.Batch{{End: at}}
	for {
		payload, n, end, err := f.Append(nil, 256<<10)
		if err != nil {
			b.Fatal(err)
		}
		if n == 0 {
			break
		}
		payloads = append(payloads, payload)
		ends = append(ends, replica.Batch{End: end})
	}
	b.ReportAllocs()
	done := 0
	for b.Loop() {
		if done%(records+1) != 0 {
			done++
			continue
		}
		done++
		b.StopTimer()
		slave, err := storage.Open(b.TempDir(), storage.Options{Sync: storage.SyncNever, Master: testMaster})
		if err != nil {
			b.Fatal(err)
		}
		first, err := master.OpenStream("2", slave.Position())
		if err != nil {
			b.Fatal(err)
		}
		var batch replica.Batch
		if payload, n, end, err := first.Append(nil, 1); err != nil || n != 1 || batch.Decode(payload, slave.Position(), end) != nil || slave.ApplyMaster(&batch) != nil {
			b.Fatal(n, err)
		}
		first.Close()
		b.StartTimer()
		for i, payload := range payloads {
			if err := batch.Decode(payload, ends[i].End, ends[i+1].End); err != nil {
				b.Fatal(err)
			}
			if err := slave.ApplyMaster(&batch); err != nil {
				b.Fatal(err)
			}
		}
		b.StopTimer()
		slave.Close()
		b.StartTimer()
	}
}
