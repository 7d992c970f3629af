package queue

import (
	"fmt"
	"runtime"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/storage/settings"
)

func heapBytes() int64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

// What queues are said to cost is what they take.
func TestQueueBytesAreWhatQueuesTake(t *testing.T) {
	const queues = 100_000
	before := heapBytes()
	ix := NewIndex()
	for i := range uint32(queues) {
		ix.RestoreQueue(QueueRow{Num: i + 1, Name: fmt.Sprintf("queue-%06d", i), Totals: Totals{Enqueued: 1, Live: 1}}, 1)
	}
	took, counted := heapBytes()-before, ix.QueueBytes()
	t.Logf("a queue at rest takes %d bytes, %d are counted", took/queues, counted/queues)
	if counted < took*9/10 || counted > took*5/4 {
		t.Errorf("%d queues take %d bytes, and %d are counted", queues, took, counted)
	}
	runtime.KeepAlive(ix)
}

// Queues resolve a pattern's new setting lazily. Updating all of them at once would stall the server.
func TestPatternOverManyQueues(t *testing.T) { testPatternOverManyQueues(t) }

func BenchmarkTargetPatternOverManyQueues(b *testing.B) {
	for b.Loop() {
		testPatternOverManyQueues(b)
	}
}

func testPatternOverManyQueues(t testing.TB) {
	ix := NewIndex()
	for i := range 100_000 {
		ix.RestoreQueue(QueueRow{Num: uint32(i + 1), Name: fmt.Sprint("mail.", i)}, 0)
	}
	fastest := time.Hour
	for n := range 10 {
		begin := time.Now()
		ix.ProposeSettings(settings.Scope{Name: "mail.", Prefix: true}, settings.Values{Has: settings.HasMaxItems, MaxItems: int64(n + 1)})
		fastest = min(fastest, time.Since(begin))
	}
	testmode.Target(t, "a setting for 100,000 queues", fastest, time.Millisecond)
	for _, q := range ix.catalog.byNumber {
		if q.rulesVersion != 0 {
			t.Fatalf("the rules of %s were resolved before its next use", q.Name)
		}
	}
	if r := ix.rules.forQueue(ix.Lookup([]byte("mail.77"))); r == nil || r.MaxItems != 10 {
		t.Errorf("rules of one of them: %+v", r)
	}
}

func TestGroupBytesAreWhatGroupsTake(t *testing.T) {
	const n = 20_000
	grouped := func(ix *Index, num uint32, hash, id uint64) {
		ix.allGroups.ensureScheduler(ix.catalog.byNumber[num], ix.rules)
		m := &Message{ID: id, queue: ix.catalog.byNumber[num], fields: &Fields{GroupHash: FirstGroupHash + hash}}
		ix.memory.track(m)
		ix.addToReadyLane(m)
	}
	for name, add := range map[string]func(ix *Index, i uint64){
		"one message":  func(ix *Index, i uint64) { grouped(ix, 1, i, i) },
		"two messages": func(ix *Index, i uint64) { grouped(ix, 1, i, 2*i); grouped(ix, 1, i, 2*i+1) },
		"only cold messages": func(ix *Index, i uint64) {
			r := ix.allGroups.ensureScheduler(ix.catalog.byNumber[1], ix.rules)
			g := r.beginUpdate(FirstGroupHash + i)
			g.coldFrom = laneKey{}
			r.endUpdate(g)
		},
		"a hold": func(ix *Index, i uint64) {
			ix.RestoreHold(Hold{ID: i, Stamp: 1, GroupHash: FirstGroupHash + i, Due: 1, Queue: 1})
		},
		"a rest": func(ix *Index, i uint64) {
			ix.allGroups.ensureScheduler(ix.catalog.byNumber[1], ix.rules)
			ix.beginRest(ix.catalog.byNumber[1], FirstGroupHash+i)
		},
		"a ring": func(ix *Index, i uint64) { grouped(ix, uint32(i+1), 0, i) },
	} {
		ix := NewIndex()
		ix.LimitGroups(1 << 30)
		for i := range uint32(n) {
			ix.RestoreQueue(QueueRow{Num: i + 1, Name: fmt.Sprint(i)}, 1)
		}
		count := func() int64 { return ix.Bytes() + ix.QueueBytes() + ix.ReservedBytes() }
		took, counted := heapBytes(), count()
		for i := range uint64(n) {
			add(ix, i)
		}
		took, counted = (heapBytes()-took)/n, (count()-counted)/n
		if t.Logf("a group with %s takes %d bytes, %d are counted", name, took, counted); counted < took*9/10 || counted > took*3/2 {
			t.Errorf("the count for %s is wrong", name)
		}
	}
}
