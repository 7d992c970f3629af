package storage_test

import (
	"flag"
	"fmt"
	"slices"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/storage"
	"qserver/storage/replica"
	"qserver/storage/settings"
)

var (
	groupFlood = flag.Int("groups.messages", 10_000_000, "messages of the flooding tenant in BenchmarkTargetGroups")
	groupHolds = flag.Int("groups.holds", 100_000, "held groups in BenchmarkTargetGroups")
)

// BenchmarkTargetGroups measures how soon a tenant's only job is delivered behind a flood of another tenant, and among groups that are all
// held by retries. Each is measured on the running store, after a crash, and on its promoted slave.
func BenchmarkTargetGroups(b *testing.B) {
	body := make([]byte, 100)
	b.Run("flood", func(b *testing.B) {
		measureLateGroups(b, 0, func(s *storage.Store, replicate func()) {
			for left := *groupFlood; left > 0; left -= 100_000 {
				fillFlooded(b, s, min(left, 100_000), func() storage.PutRequest { return storage.PutRequest{Group: "flood", Body: body} })
				replicate()
			}
		})
	})
	b.Run("holds", func(b *testing.B) {
		measureLateGroups(b, time.Second, func(s *storage.Store, replicate func()) {
			i, c := 0, s.NewSession()
			fillFlooded(b, s, 2**groupHolds, func() storage.PutRequest {
				i++
				return storage.PutRequest{Group: fmt.Sprint("order", i%*groupHolds), GroupLimit: settings.GroupOrdered, Body: body}
			})
			for held := 0; held < *groupHolds; {
				_, ok, err := c.Reserve(flooded, storage.ReserveOptions{})
				if ok {
					err, held = c.Release(flooded, storage.Pick{}, time.Hour), held+1
				}
				mustSucceed(b, err)
			}
			mustSucceed(b, c.Commit())
			replicate()
		})
	})
}

func mustSucceed(b *testing.B, errs ...error) {
	b.Helper()
	for _, err := range errs {
		if err != nil {
			b.Fatal(err)
		}
	}
}

// measureLateGroups fills a master and its slave, and times the gets of late groups. A restarted or promoted store first gets warmUp.
func measureLateGroups(b *testing.B, warmUp time.Duration, fill func(s *storage.Store, replicate func())) {
	for b.Loop() {
		dir, o := b.TempDir(), storage.Options{SegmentBytes: 64 << 20, Sync: storage.SyncNever, MinFreeDisk: 1, RetainAll: true}
		s, err := storage.Open(dir, o)
		mustSucceed(b, err)
		slave := open(b, b.TempDir(), storage.Options{SegmentBytes: 64 << 20, Sync: storage.SyncNever, Master: testMaster})
		replicate := func() {
			stream, err := s.OpenStream("2", slave.Position())
			mustSucceed(b, err, s.Sync())
			defer stream.Close()
			for {
				after := stream.Position()
				payload, n, end, err := stream.Append(nil, 1<<20)
				if mustSucceed(b, err); n == 0 {
					return
				}
				var batch replica.Batch
				mustSucceed(b, batch.Decode(payload, after, end), slave.ApplyMaster(&batch))
			}
		}
		fill(s, replicate)

		late := 0
		enqueue := func() uint64 {
			late++
			return putReq(b, s.NewSession(), string(flooded), storage.PutRequest{Group: fmt.Sprint("late", late)})
		}
		var took []time.Duration
		for range 1000 {
			took = append(took, timeUntilDelivered(b, s, enqueue()))
		}
		report := func(state string, took time.Duration) {
			b.ReportMetric(float64(took.Microseconds())/1000, state+"-ms")
			testmode.Target(b, state, took, 10*time.Millisecond)
		}
		report("running", slices.Max(took))

		id := enqueue()
		replicate()
		mustSucceed(b, storage.Abandon(s))
		s = open(b, dir, o)
		time.Sleep(warmUp)
		report("crashed", timeUntilDelivered(b, s, id))
		mustSucceed(b, s.Close(), slave.Promote())
		time.Sleep(warmUp)
		report("promoted", timeUntilDelivered(b, slave, id))
	}
}

// timeUntilDelivered works on the flooded queue until it gets message id, which must be among the next two deliveries.
func timeUntilDelivered(b *testing.B, s *storage.Store, id uint64) time.Duration {
	c, began := s.NewSession(), time.Now()
	defer c.Close()
	for range 2 {
		d, ok, err := c.Reserve(flooded, storage.ReserveOptions{})
		took := time.Since(began)
		if mustSucceed(b, err); !ok {
			b.Fatal("a get found nothing")
		}
		if ack(b, c, string(flooded)); d.ID == id {
			return took
		}
	}
	b.Fatalf("message %d was not among the next two deliveries", id)
	return 0
}
