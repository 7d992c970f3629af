package queue

import (
	"testing"
	"time"

	"qserver/storage/settings"
)

// These tests use the parts of the index without an Index.

func TestCatalogCountsQueueMemory(t *testing.T) {
	const cost = queueCost + int64(len("q"))
	c, awaited := newCatalog(), &Queue{Name: "q"}
	for _, step := range []struct {
		name string
		do   func()
		want queueMemory
	}{
		{"awaited", func() { c.addName(awaited) }, queueMemory{awaited: cost}},
		{"with consumers", func() { c.bytes.ensureConsumers(awaited) }, queueMemory{awaited: cost, statistics: consumersCost}},
		{"created by another node", func() { c.applyCreate(&Op{Queue: 7, Name: []byte("q")}) }, queueMemory{created: cost}},
		{"no longer awaited", func() { c.dropUncreated(awaited) }, queueMemory{created: cost}},
		{"forgotten", func() { c.forget(c.byNumber[7]) }, queueMemory{}},
	} {
		if step.do(); c.bytes != step.want {
			t.Fatalf("%s: got %+v, want %+v", step.name, c.bytes, step.want)
		}
	}
}

func TestDueQueuesTakeTurns(t *testing.T) {
	due, a, b := newDueQueues(), &Queue{Name: "a"}, &Queue{Name: "b"}
	late, early := &Message{ID: 1, Due: 20, queue: a}, &Message{ID: 2, Due: 10, queue: b}
	for _, step := range []struct {
		name string
		do   func()
		next string
	}{
		{"one message", func() { due.add(late) }, "a"},
		{"an earlier message", func() { due.add(early) }, "b"},
		{"a tie", func() { due.schedule(b.delays, 20) }, "a"},
		{"an earlier cold message", func() { due.addColdCount(b, 1); due.rereadFrom(b, TimeKey{At: 5}) }, "b"},
		{"only the cold message", func() { due.remove(late); due.remove(early) }, "b"},
		{"no message", func() { due.addColdCount(b, -1) }, ""},
	} {
		step.do()
		var next string
		if d, ok := due.order.Min(); ok {
			next = d.queue.Name
		}
		if next != step.next {
			t.Fatalf("%s: queue %q is next, want %q", step.name, next, step.next)
		}
	}
	if due != (dueQueues{order: due.order, lastSeq: due.lastSeq}) {
		t.Errorf("still counted: %+v", due)
	}
}

func TestAwaitedTimeIsReadAfterItsCheckpoint(t *testing.T) {
	key := TimeKey{At: 100, ID: 1, Kind: TimeDue}
	for treeLSN, want := range map[uint64]TimeKey{4: TimesEnd, 5: key, 6: key} {
		times, due, q := timeTable{loaded: TimesEnd}, newDueQueues(), new(Queue)
		due.addColdCount(q, 1)
		times.expectRow(q, key, 5)
		times.rewindToWritten(treeLSN, &due)
		if times.loaded != want || q.delays.from != want {
			t.Errorf("tree at %d: reads begin at %v and %v, want %v", treeLSN, times.loaded, q.delays.from, want)
		}
		if times.isLoaded(q, key.At, key.ID) {
			t.Errorf("tree at %d: the unread row counts as loaded", treeLSN)
		}
	}
}

func TestShareOfTheReservationLimit(t *testing.T) {
	for _, c := range []struct {
		total, holds int64
		own, others  int
		want         bool
	}{
		{total: 0, own: 1000},
		{total: 100, own: 79},
		{total: 100, own: 80, want: true},
		{total: 100, own: 79, holds: 1, want: true},
		{total: 100, own: 15, others: 80},
		{total: 100, own: 16, others: 80, want: true},
	} {
		limit, q := reservationLimit{total: c.total}, &Queue{reserved: int32(c.own), consumers: new(consumers)}
		if got := limit.exceedsShare(q, c.holds, c.holds, c.own+c.others); got != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}

func TestSuspectIsWithheldFromBusyHolder(t *testing.T) {
	limited := newRuleTable()
	limited.set(settings.Scope{Name: "q"}, settings.Values{Has: settings.HasMaxDeliveries, MaxDeliveries: 3})
	busy := process{held: 1}
	for _, c := range []struct {
		name   string
		rules  *ruleTable
		holder Holder
		after  time.Duration
		want   bool
	}{
		{"no settings", nil, Holder{ownProcess: busy}, 0, false},
		{"idle", limited, Holder{}, 0, false},
		{"busy", limited, Holder{ownProcess: busy}, isolationWait - 1, true},
		{"never idle", limited, Holder{ownProcess: busy}, isolationWait, false},
		{"concurrent", limited, Holder{ownProcess: busy, concurrent: true}, 0, false},
	} {
		m := &Message{queue: &Queue{Name: "q"}, fields: &Fields{Suspect: true}}
		c.rules.withholdForIsolation(&c.holder, m, 0)
		if got := c.rules.withholdForIsolation(&c.holder, m, c.after); got != c.want {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
	}
}

func TestSuccessesEndAStreak(t *testing.T) {
	for _, c := range []struct {
		failures, successes int
		streak, high        bool
	}{
		{minFailuresForAlarm - 1, 0, true, false},
		{minFailuresForAlarm, recoveryRun - 1, true, true},
		{minFailuresForAlarm, recoveryRun, true, false},
		{minFailuresForAlarm, 5 * minFailuresForAlarm, false, false},
	} {
		ft, q := failureTracker{allocator: new(queueMemory), stats: new(statistics)}, new(Queue)
		for range c.failures {
			ft.countFailure(q, []byte("timeout"), 1)
		}
		for range c.successes {
			ft.countSuccess(q, 1)
		}
		if s := q.streak(); (s != nil) != c.streak || s != nil && s.rateAlarm != c.high {
			t.Errorf("%+v: got %+v", c, s)
		}
		if !c.streak && *ft.allocator != (queueMemory{statistics: consumersCost}) {
			t.Errorf("%+v: still counted: %+v", c, *ft.allocator)
		}
	}
}
