package storage_test

import (
	"flag"
	"fmt"
	"slices"
	"testing"
	"time"

	"qserver/storage"
)

var ratedGroups = flag.Int("groups.rated", 1000, "groups in BenchmarkTargetGroupRate")

// BenchmarkTargetGroupRate checks that each of 1,000 groups gets its rate within 5%, and never more, while a million
// jobs wait.
func BenchmarkTargetGroupRate(b *testing.B) {
	const (
		rate    = 5
		seconds = 20
		allowed = rate * seconds
		backlog = 1000 // jobs of each group that still wait at the end
	)

	for b.Loop() {
		s, err := storage.Open(b.TempDir(), storage.Options{Sync: storage.SyncNever, MinFreeDisk: 1})
		mustSucceed(b, err)
		mustSucceed(b, setGroupRate(s, string(flooded), fmt.Sprint(rate)))

		group, body := 0, make([]byte, 100)
		fillFlooded(b, s, *ratedGroups*(backlog+allowed), func() storage.PutRequest {
			group = (group + 1) % *ratedGroups
			return storage.PutRequest{Group: fmt.Sprint("tenant", group), Flags: uint32(group), Body: body}
		})
		mustSucceed(b, s.Checkpoint(b.Context()))

		counts := countDeliveriesByFlags(b, s.NewSession(), seconds*time.Second)
		fewest, most := slices.Min(counts), slices.Max(counts)
		b.ReportMetric(100*float64(fewest)/allowed, "slowest-%")
		b.ReportMetric(100*float64(most)/allowed, "fastest-%")
		if fewest < allowed*95/100 || most > allowed {
			b.Errorf("the groups got %d to %d jobs, want 95%% to 100%% of %d", fewest, most, allowed)
		}
		mustSucceed(b, s.Close())
	}
}

// countDeliveriesByFlags works on the flooded queue for the given time, with gets that wait.
func countDeliveriesByFlags(b *testing.B, c *storage.Session, duration time.Duration) []int {
	defer c.Close()
	counts := make([]int, *ratedGroups)
	end := time.Now().Add(duration)
	for {
		d, ok, err := c.Reserve(flooded, storage.ReserveOptions{})
		if err == nil && !ok {
			woken := make(chan struct{})
			w := c.Wait([][]byte{flooded}, []storage.ReserveOptions{{}}, func() { close(woken) })
			<-woken
			_, d, _, err = w.Take()
		}
		if mustSucceed(b, err); !time.Now().Before(end) {
			return counts
		}

		counts[d.Flags]++
		ack(b, c, string(flooded))
	}
}
