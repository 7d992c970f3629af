package storage

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage/checkpoint"
)

// These tests count the work that one request does or waits for. The benchmark shapes measures its time.

// backlog is a store without background work, and a session for its queue.
type backlog struct {
	*Store
	t    *testing.T
	c    *Session
	name []byte
}

func newBacklog(t *testing.T, o Options) *backlog {
	o.Sync, o.MinFreeDisk = SyncNever, 1
	s, err := OpenPassive(t.TempDir(), o)
	if err != nil {
		t.Fatal(err)
	}
	b := &backlog{s, t, s.NewSession(), []byte("q")}
	t.Cleanup(func() { b.must(Abandon(s)) })
	return b
}

func (b *backlog) must(err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
}

func (b *backlog) put(n int, p func(i int) PutRequest) {
	for i := range n {
		_, err := b.c.Enqueue(b.name, p(i))
		b.must(err)
	}
	b.must(b.c.Commit())
}

// putCold leaves each messages per group in the tree only.
func (b *backlog) putCold(groups, each int) {
	b.put(groups*each, func(i int) PutRequest { return PutRequest{Group: fmt.Sprint(i % groups)} })
	b.must(b.Checkpoint(b.t.Context()))
	for messages := range b.ix.Surplus(0, 1) {
		b.ix.Evict(messages, b.checkpointer.evictionLimitsLocked())
	}
}

// work gets and acks n messages, and returns how many that has read into memory.
func (b *backlog) work(n int) (loaded int64) {
	q := b.ix.Lookup(b.name)
	cold := q.ColdReady()
	for range n {
		_, _, err := b.c.Reserve(b.name, ReserveOptions{})
		b.must(errors.Join(err, b.c.Ack(b.name, Pick{})))
	}
	b.must(b.c.Commit())
	return cold - q.ColdReady()
}

func (b *backlog) kick(n, want int) {
	b.t.Helper()
	if got, err := b.c.Kick(b.name, n); got != want || err != nil {
		b.t.Fatalf("kicked %d, %v; want %d", got, err, want)
	}
}

func inAnHour(int) PutRequest { return PutRequest{Delay: time.Hour} }

func TestGroupsDoNotRunDryTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // no read runs out of time
		const groups, each, window = 100, 80, 256
		b := newBacklog(t, Options{Window: window})
		b.putCold(groups, each)
		for i := range groups * each / 50 {
			if loaded := b.work(50); loaded > 2*window {
				t.Fatalf("batch %d of 50 gets read %d messages", i, loaded)
			}
		}
	})
}

// A slow disk ends a read of message groups early, unless the previous read has found nothing to deliver.
func TestSlowGroupReads(t *testing.T) {
	const most, inTime = 20, 3
	for found, second := range map[string]int{"messages": inTime, "suspects": most, "nothing": most} {
		synctest.Test(t, func(t *testing.T) {
			b := newBacklog(t, Options{Window: 1})
			b.ix.LimitGroups(0)
			b.putCold(500, 1)
			b.work(1)
			q := b.ix.Lookup(b.name)
			for _, want := range []int{inTime, second} {
				for !q.NeedsRefill() {
					b.work(1)
				}
				read := q.PlanGroupRead(most, most)
				read.Removed = func(uint64) bool { time.Sleep(8 * time.Millisecond); return false }
				b.must(b.checkpointer.file.ReadGroups(checkpoint.WindowRange{Queue: q.Num, Rows: most, Bytes: windowBytes, SkipBytes: skipBytes}, read))
				if len(read.Groups) != want {
					t.Fatalf("with %s, a read has %d groups, want %d", found, len(read.Groups), want)
				}
				for _, g := range read.Groups {
					g.Rows[0].More.Suspect = found == "suspects"
				}
				if found == "nothing" {
					read.Groups = nil
				}
				b.ix.FillGroups(q, read)
			}
		})
	}
}

// A sweep that took an acked row for the head of its group would have to read the group again, with a longer window.
func TestSweepSkipsAckedRows(t *testing.T) {
	const groups, each, window = 500, 6, 16
	b := newBacklog(t, Options{Window: window})
	b.ix.LimitGroups(0)
	b.putCold(groups, each)
	for round := range each {
		if loaded := b.work(groups); loaded > groups+2*window {
			t.Fatalf("round %d read %d messages for %d gets", round, loaded, groups)
		}
	}
}

func TestRefillDoesNotWaitForAnotherQueue(t *testing.T) {
	b := newBacklog(t, Options{})
	b.putCold(1, 1)
	busy := b.loader.refillMutex(b.ix.Lookup(b.name))
	busy.Lock()
	timeout := time.AfterFunc(time.Minute, busy.Unlock)
	b.name = []byte("other")
	b.putCold(1, 1)
	if b.work(1) != 1 || !timeout.Stop() {
		t.Error("the get did not read its message beside the other refill")
	}
}

func TestSeriesOfKicksNeedsOneCheckpoint(t *testing.T) {
	const n = (emptyStepsPerCheckpoint + 1) * messagesPerStep
	b := newBacklog(t, Options{})
	b.put(n+3, inAnHour)
	b.kick(1, 1)
	before := Advances(b.Store)
	b.work(1)
	b.kick(n, n)
	b.kick(1, 1)
	if more := Advances(b.Store) - before; more != 0 {
		t.Errorf("later kicks wrote %d checkpoints", more)
	}
	b.put(1, func(int) PutRequest { return PutRequest{Delay: time.Hour / 2} }) // before the place of the last kick
	b.kick(3, 2)
}

func TestKickPassesRemovedRows(t *testing.T) {
	const n = (emptyStepsPerCheckpoint + 1) * messagesPerStep
	b := newBacklog(t, Options{})
	b.put(n+1, inAnHour)
	b.must(b.Checkpoint(t.Context()))
	_, err := Move(b.Store, Delayed, "q", "", nil, n)
	b.must(err)
	b.kick(2, 1)
}

// The last attempt to read a body waits for the checkpoint, so the connection must leave its dispatcher first.
func TestUnreadableBodyAnnouncesItsWait(t *testing.T) {
	b := newBacklog(t, Options{})
	b.put(1, func(int) PutRequest { return PutRequest{Body: []byte("job")} })
	head, err := b.c.peekReady(b.name)
	b.must(err)
	m := head.msg
	m.Body = nil
	m.BodySum++
	announced := false
	b.c.OnWait = func() {
		if announced = b.checkpointer.treeMu.TryLock(); announced {
			b.checkpointer.treeMu.Unlock()
		}
	}
	if _, _, err := b.c.Peek(b.name); err == nil || !announced {
		t.Errorf("Peek: got %v, announced: %v, want an error, and OnWait called without treeMu", err, announced)
	}
}

func TestEvictionSearchesFewQueuesAtATime(t *testing.T) {
	const queues, each, batch = 20, 3, 5
	b := newBacklog(t, Options{})
	for i := range queues {
		b.name = fmt.Append(nil, i)
		b.put(each, func(int) PutRequest { return PutRequest{} })
	}
	b.must(b.Checkpoint(t.Context()))
	evicted := 0
	for messages := range b.ix.Surplus(0, batch) {
		if len(messages) >= batch+each {
			t.Errorf("one search found %d messages", len(messages))
		}
		b.checkpointer.evictAll(messages)
		evicted += len(messages)
	}
	if evicted != queues*each || b.ix.HasSurplus(0) {
		t.Errorf("evicted %d of %d messages", evicted, queues*each)
	}
}
