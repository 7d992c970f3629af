package heaplimit

import (
	"context"
	"runtime"
	"runtime/debug"
	"sync"
	"testing"
	"time"
)

const mib = 1 << 20

func TestLimit(t *testing.T) {
	for _, c := range []struct {
		name                         string
		ceiling, live, scanned, want int64
	}{
		{"small heap", 0, 40, 40, 100},
		{"full index", 0, 90, 60, 115},
		{"many queues", 0, 200, 180, 309},
		{"large messages", 0, 200, 2, 235},
		{"ceiling below the floor", 80, 40, 40, 80},
		{"near the ceiling", 250, 200, 180, 250},
		{"above the ceiling", 150, 200, 180, 235},
	} {
		b := Bounds{Floor: 100 * mib, Ceiling: c.ceiling * mib}
		if got := b.limit(usage{live: c.live * mib, scanned: c.scanned * mib, overhead: 10 * mib}); got != c.want*mib {
			t.Errorf("%s: %d MiB, want %d", c.name, got/mib, c.want)
		}
	}
}

func TestPeakExpires(t *testing.T) {
	var p peak
	now := time.Now()
	for i, step := range []struct {
		after       time.Duration
		value, want int64
	}{{0, 9, 9}, {holdTime / 2, 1, 9}, {holdTime / 2, 3, 9}, {holdTime, 2, 3}, {2 * holdTime, 1, 1}} {
		now = now.Add(step.after)
		if got := p.add(step.value, now); got != step.want {
			t.Errorf("step %d: %d, want %d", i, got, step.want)
		}
	}
}

func TestRunFollowsLiveHeap(t *testing.T) {
	before := debug.SetMemoryLimit(-1)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	var wg sync.WaitGroup
	wg.Go(func() { Run(ctx, Bounds{Floor: 16 * mib}) })
	for _, size := range []int64{32 * mib, 128 * mib} {
		live := make([]byte, size)
		for limit := before; (limit == before || limit <= size) && ctx.Err() == nil; limit = debug.SetMemoryLimit(-1) {
			runtime.GC()
		}
		runtime.KeepAlive(live)
	}
	if ctx.Err() != nil {
		t.Error("the limit stayed below the live heap")
	}
	cancel()
	wg.Wait()
	if after := debug.SetMemoryLimit(-1); after != before {
		t.Errorf("the limit is %d afterwards, want %d", after, before)
	}
}
