package queue_test

import (
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"qserver/jobs/errorclass"
	"qserver/storage/queue"
	"qserver/storage/settings"
)

var roomy = queue.Limits{Window: 100, Bytes: 1 << 20, Timed: 100}

// putUntil enqueues a message that expires after ttl, and is delayed.
func (b *bench) putUntil(name string, delay, ttl time.Duration) *queue.Message {
	q, op, created := b.ix.ProposeCreate([]byte(name))
	if created {
		b.apply(op)
	}
	m := &queue.Message{Body: []byte("x"), Size: 1, Enqueued: b.now}
	if delay > 0 {
		m.Due = b.now + delay.Milliseconds()
	}
	if ttl > 0 {
		m.Expire = b.now + ttl.Milliseconds()
	}
	b.apply(b.ix.ProposeEnqueue(q, m, nil, 0))
	return m
}

// checkpoint has the tree take everything, and leaves in memory what lim allows.
func (b *bench) checkpoint(lim queue.Limits) {
	b.ix.BeginCheckpoint()
	b.ix.TreeAdvanced(b.lsn, 1<<40)
	for !b.ix.Demote(1000, lim) {
	}
}

func (b *bench) applyAll(ops []queue.Op) {
	for _, op := range ops {
		b.apply(op)
	}
}

// A message whose row in the tree is out of date, since its deliveries were counted, is in memory and expires like any other.
func TestMessageWithCountedDeliveriesExpires(t *testing.T) {
	b := newBench(t)
	b.putUntil("q", 0, time.Second)
	b.checkpoint(roomy)
	var h queue.Holder
	b.release(b.take("q", &h, queue.ReserveOpts{}))
	b.applyAll(b.ix.ProposeCounts(10))
	b.tick(2 * time.Second)
	b.ix.Expire(10)
	if n := len(b.ix.TakeExpired()); n != 1 {
		t.Errorf("%d messages expired, want 1", n)
	}
}

// The same message expires also when the tree is asked for its time only then.
func TestMessageWithCountedDeliveriesExpiresByTheTree(t *testing.T) {
	b := newBench(t)
	m := b.putUntil("q", 0, time.Second)
	b.checkpoint(queue.Limits{}) // the message leaves memory, and its time
	row := queue.Row{ID: m.ID, Queue: 1, Size: 1, Enqueued: m.Enqueued, Expire: m.Expire, Body: []byte("x")}
	pri, id := m.Queue().ColdFrom()
	b.ix.FillWindow(m.Queue(), pri, id, []queue.Row{row}, true)
	var h queue.Holder
	b.release(b.take("q", &h, queue.ReserveOpts{}))
	b.applyAll(b.ix.ProposeCounts(10))
	b.ix.FillTimes([]queue.TimeRow{{At: m.Expire, ID: m.ID, Kind: queue.TimeExpire, Stamp: m.ID, Queue: 1, Size: 1}}, queue.TimesEnd)
	b.tick(2 * time.Second)
	b.ix.Expire(10)
	if n := len(b.ix.TakeExpired()); n != 1 {
		t.Errorf("%d messages expired, want 1", n)
	}
}

// A slave's message that only the tree has is delayed by the master, and brought back before a checkpoint has written down when it is due.
func TestSlaveCountsWhatIsKickedBeforeACheckpoint(t *testing.T) {
	ix := queue.NewIndex()
	ix.Restore(queue.Base{NextID: 6, NextQueue: 2}, 0)
	ix.RestoreQueue(queue.QueueRow{Num: 1, Name: "q", Totals: queue.Totals{Enqueued: 1, Live: 1}}, 0)
	ix.SetFollowing(true)
	ix.FillTimes(nil, queue.TimesEnd)
	ix.Apply([]queue.Op{{Kind: queue.KindRelease, Queue: 1, ID: 5, Count: 1, NewDue: 1000, LSN: 1}})
	if c := ix.Lookup([]byte("q")).Counts(); c.Delayed != 1 || c.Ready != 0 {
		t.Errorf("%+v, want 1 delayed", c)
	}
	ix.Apply([]queue.Op{{Kind: queue.KindRedrive, Queue: 1, From: 1, ID: 5, Due: 1000, LSN: 2}})
	if c := ix.Lookup([]byte("q")).Counts(); c.Delayed != 0 || c.Ready != 1 {
		t.Errorf("%+v, want 1 ready", c)
	}
}

// A slave's delayed message that only the tree has is not counted as delayed once the master has removed it.
func TestSlaveForgetsARemovedDelayedMessage(t *testing.T) {
	b := newBench(t)
	b.ix.RestoreQueue(queue.QueueRow{Num: 7, Name: "q", Totals: queue.Totals{Enqueued: 1, Live: 1, Bytes: 1}, Delayed: 1}, b.now)
	b.ix.SetFollowing(true)
	due := b.now + 60_000
	b.apply(queue.Op{Kind: queue.KindRemove, Reason: queue.Expired, Queue: 7, ID: 1, Size: 1, Due: due, Expire: due + 1})
	if c := b.ix.Lookup([]byte("q")).Counts(); c.Delayed != 0 || c.Ready != 0 {
		t.Errorf("%d delayed and %d ready in an empty queue", c.Delayed, c.Ready)
	}
}

// A slave that only counts a message which its master delays learns when it is due once its tree has that.
func TestSlaveReadsTheTimeOfAMessageThatItsMasterDelays(t *testing.T) {
	b := newBench(t)
	b.ix.RestoreQueue(queue.QueueRow{Num: 7, Name: "q", Totals: queue.Totals{Enqueued: 1, Live: 1, Bytes: 1}}, b.now)
	b.ix.SetFollowing(true)
	b.ix.FillTimes(nil, queue.TimesEnd)
	due := b.now + 60_000
	b.apply(queue.Op{Kind: queue.KindRelease, Queue: 7, ID: 1, Count: 1, NewDue: due})
	b.ix.TreeAdvanced(b.lsn, 2)
	if from := b.ix.TimesFrom(); from.At > due {
		t.Errorf("the time table is read from %d on, and the message is due at %d", from.At, due)
	}
}

// limit sets how many deliveries messages of a queue have.
func (b *bench) limit(name string, deliveries uint32) {
	b.apply(b.ix.ProposeSettings(settings.Scope{Name: name}, settings.Values{Has: settings.HasMaxDeliveries, MaxDeliveries: deliveries}))
}

func (b *bench) buryDying() (n int) {
	for _, d := range b.ix.TakeDying() {
		b.apply(b.ix.ProposeBury(d))
		n++
	}
	return n
}

// Only a delivery that somebody else than the server ended can be a message's last.
func TestEndOfTheLastDelivery(t *testing.T) {
	for _, tt := range []struct {
		name string
		end  func(b *bench, h *queue.Holder, r *queue.Reservation)
		dies bool
	}{
		{"release", func(b *bench, h *queue.Holder, r *queue.Reservation) { b.release(r) }, true},
		{"fail", func(b *bench, h *queue.Holder, r *queue.Reservation) { b.fail(r) }, true},
		{"open", func(b *bench, h *queue.Holder, r *queue.Reservation) { b.ix.ReleaseUnleased(h, r.Msg.Queue()) }, true},
		{"lapse", func(b *bench, h *queue.Holder, r *queue.Reservation) {
			b.ix.Touch(r, time.Second)
			b.tick(2 * time.Second)
			b.ix.Lapse(10)
		}, true},
		{"connection", func(b *bench, h *queue.Holder, r *queue.Reservation) { b.ix.CloseHolder(h) }, true},
		{"stop", func(b *bench, h *queue.Holder, r *queue.Reservation) { b.ix.EndWaits(); b.ix.CloseHolder(h) }, false},
		{"failover", func(b *bench, h *queue.Holder, r *queue.Reservation) { b.ix.StepDown() }, false},
		{"never delivered", func(b *bench, h *queue.Holder, r *queue.Reservation) { b.ix.Undeliver(r) }, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			b := newBench(t)
			b.put("q", "a", 1)
			b.limit("q", 2)
			var first, h queue.Holder
			b.release(b.take("q", &first, queue.ReserveOpts{}))
			tt.end(b, &h, b.take("q", &h, queue.ReserveOpts{}))
			want := queue.Totals{Enqueued: 1, Live: 1, Bytes: 1}
			if tt.dies {
				want = queue.Totals{Enqueued: 1, Dead: 1}
			}
			b.buryDying()
			if c := b.ix.Lookup([]byte("q")).Counts(); c.Totals != want || c.Ready != want.Live {
				t.Errorf("got %+v, want %+v", c, want)
			}
		})
	}
}

func TestGroupOf(t *testing.T) {
	for _, tt := range []struct{ error, want string }{
		{"timeout after 30 s\nat line 7", "timeout after ‹n› s"},
		{"  no user 4711 in /srv/app/users.db:12 ", "no user ‹n› in ‹path›"},
		{"job 0b4f2f6e-16f5-4b61-9f2a-3f0a1c5d7e9b: gone", "job ‹n›: gone"},
		{"commit 9fceb02d0ae598e95dc970b74767f19372d61af8 effaced", "commit ‹n› effaced"},
		{"550 <ann.koch@example.com>: no such user", "550 <‹address›>: no such user"},
		{"ann@ and @bob", "ann@ and @bob"},
		{"", ""},
	} {
		text, group := errorclass.Of([]byte(tt.error))
		if string(text) != tt.want || group == 0 {
			t.Errorf("%q: got %q, %d, want %q", tt.error, text, group, tt.want)
		}
	}
	long, _ := errorclass.Of([]byte(strings.Repeat("ä", 300)))
	if n := utf8.RuneCount(long); n != 200 {
		t.Errorf("the group of a long error has %d characters, want 200", n)
	}
}

// The clock is set back after a delayed message has come due: it is ready, and a kick does not double it.
func TestKickAfterTheClockWasSetBack(t *testing.T) {
	b := newBench(t)
	m := b.putUntil("q", time.Second, 0)
	row := queue.Row{ID: m.ID, Queue: 1, Size: 1, Enqueued: m.Enqueued, Due: m.Due, Body: []byte("x")}
	b.checkpoint(roomy)
	b.tick(2 * time.Second)
	b.makeDueReady()
	b.tick(-2 * time.Second)
	q := m.Queue()
	if op, ok := b.ix.ProposeRedrive(q, q, queue.LaneDelayed, &row); ok {
		b.apply(op)
	}
	if c := q.Counts(); c.Ready != 1 || c.Delayed != 0 {
		t.Errorf("counts: got %+v, want 1 ready and 0 delayed", c)
	}
}

// Many deliveries of one message end before the first of their records is applied. It stays in memory with its count until all are.
func TestManyCountsAtOnce(t *testing.T) {
	b := newBench(t)
	m := b.putUntil("q", 0, 0)
	b.apply(b.ix.ProposeSettings(settings.Scope{Name: "q"}, settings.Values{Has: settings.HasMaxDeliveries, MaxDeliveries: 1000}))
	b.checkpoint(roomy)
	var h queue.Holder
	for range 256 {
		r := b.take("q", &h, queue.ReserveOpts{})
		if _, ok := b.fail(r); !ok {
			t.Fatal("not counted")
		}
	}
	b.evictWarm(queue.Limits{})
	if m.State() != queue.Ready {
		t.Errorf("a message with %d deliveries to be written down has left memory", m.Deliveries)
	}
}
