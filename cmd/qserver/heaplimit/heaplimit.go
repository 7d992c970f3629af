// Package heaplimit keeps the Go runtime's soft memory limit just above what the process needs.
//
// No fixed limit suits a server. Garbage fills a high one, and a low one makes the collector run continuously once queues, connections or
// large messages outgrow it. The limit is therefore recomputed after every collection.
//
// Start reading at [Run], which takes the allowed range as [Bounds].
package heaplimit

import (
	"context"
	"runtime"
	"runtime/metrics"
	"time"

	"qserver/internal/bulk"
)

// Bounds is the range of the limit, in bytes.
type Bounds struct {
	Floor   int64
	Ceiling int64 // exceeded only when live data leaves no room below it; 0: none
}

// usage is the memory of the process after a collection, in bytes.
type usage struct {
	live     int64 // reachable heap objects
	scanned  int64 // heap and stacks that hold pointers, which determine the cost of a collection
	overhead int64 // stacks, runtime metadata and fragmentation
}

const (
	minHeadroom = 8 << 20
	cheapScan   = 48 << 20 // up to here, memory matters more than the cost of collections
)

// limit returns the memory limit that suits the given usage. Its headroom for garbage is proportional to the cost of a
// collection, so that the cost per allocated byte is bounded.
func (b Bounds) limit(memory usage) int64 {
	needed := memory.live + memory.overhead

	// The bytes to scan measure that cost. Allow a quarter of them, which saves memory in a small heap, or three
	// quarters of those beyond cheapScan, which saves CPU time in a large one.
	headroom := max(memory.scanned/4, (memory.scanned-cheapScan)*3/4)
	limit := max(b.Floor, needed+headroom)
	if b.Ceiling > 0 {
		limit = min(limit, b.Ceiling)
	}

	// Keep some headroom even if that exceeds the ceiling, or the collector would run continuously.
	essentialHeadroom := max(minHeadroom, memory.live/8)
	return max(limit, needed+essentialHeadroom)
}

// holdTime is how long a raised limit stays. Otherwise the pages of each large message would be returned to the system and faulted in again.
const holdTime = 5 * time.Second

// peak is the maximum of recent values. It keeps each for at least holdTime.
type peak struct {
	current, previous int64
	since             time.Time
}

// add records a value, and returns the recent maximum.
func (p *peak) add(value int64, now time.Time) int64 {
	age := now.Sub(p.since)
	switch {
	case age >= 2*holdTime: // both periods are outdated
		*p = peak{since: now}
	case age >= holdTime: // the current period becomes the previous one
		*p = peak{previous: p.current, since: now}
	}

	p.current = max(p.current, value)
	return max(p.current, p.previous)
}

// Run adjusts the memory limit after each garbage collection until ctx ends, and then restores it. The limit belongs to
// the process, so only package main may call this.
func Run(ctx context.Context, bounds Bounds) {
	original := bulk.SetMemoryLimit(bounds.Floor)
	defer bulk.SetMemoryLimit(original)

	var recent peak
	for ctx.Err() == nil {
		collected := make(chan struct{})
		// The new object is unreachable at once, so its cleanup signals that a collection has run.
		runtime.AddCleanup(new(*byte), func(done chan struct{}) { close(done) }, collected)

		wanted := bounds.limit(readUsage())
		recentPeak := recent.add(wanted, time.Now())
		bulk.SetMemoryLimit(recentPeak) // unlike package debug, bulk does not lower it during a large copy

		select {
		case <-ctx.Done():
		case <-collected:
		}
	}
}

// readUsage returns the process's memory use, according to the runtime's metrics.
func readUsage() usage {
	samples := []metrics.Sample{
		{Name: "/gc/heap/live:bytes"},
		{Name: "/gc/scan/total:bytes"},
		{Name: "/memory/classes/total:bytes"},
		{Name: "/memory/classes/heap/released:bytes"},
		{Name: "/memory/classes/heap/free:bytes"},
		{Name: "/memory/classes/heap/objects:bytes"},
	}
	metrics.Read(samples)
	value := func(i int) int64 { return int64(samples[i].Value.Uint64()) }

	live := value(0)
	scanned := value(1)
	total := value(2)
	released := value(3)
	free := value(4)
	objects := value(5)

	return usage{live: live, scanned: scanned, overhead: total - released - free - objects}
}
