package storewait

import (
	"fmt"
	"testing"
	"time"
)

func TestHintLastsWhileRepeated(t *testing.T) {
	var table Table
	set := func(store string, now time.Duration) {
		table.Set("session", Hint{Queue: "q", Store: store, Since: time.Unix(0, int64(now))}, now, 1<<20)
	}
	wantSince := func(now, want time.Duration) {
		t.Helper()
		if hints := table.List(now); len(hints) != 1 || hints[0].Since.UnixNano() != int64(want) {
			t.Errorf("after %v: got %+v, want one hint since %v", now, hints, want)
		}
	}

	set("database", 0)
	set("database", time.Minute)
	wantSince(time.Minute+Lifetime-1, 0)

	set("database", time.Hour)
	wantSince(time.Hour, time.Hour)

	set("redis", time.Hour+1)
	wantSince(time.Hour+1, time.Hour+1)

	if hints := table.List(time.Hour + 1 + Lifetime); len(hints) != 0 || table.Bytes() != 0 {
		t.Errorf("at the end: got %+v and %d bytes, want nothing", hints, table.Bytes())
	}
}

func TestTableIsBounded(t *testing.T) {
	const maxBytes = 1 << 20
	var table Table
	flood := func(session int, now time.Duration) {
		for i := range 2 * maxPerSession {
			table.Set(session, Hint{Queue: fmt.Sprint(i), Store: "redis"}, now, maxBytes)
		}
	}

	flood(0, 0)
	if got := len(table.List(0)); got != maxPerSession {
		t.Errorf("one session has %d hints, want %d", got, maxPerSession)
	}

	for session := range 20 {
		flood(session, 0)
	}
	if table.Bytes() > maxBytes {
		t.Errorf("the table has %d bytes, want at most %d", table.Bytes(), maxBytes)
	}

	flood(0, time.Minute)
	if got := len(table.List(Lifetime)); got != maxPerSession {
		t.Errorf("%d hints were repeated in a full table, want %d", got, maxPerSession)
	}

	table.WithdrawAll(0)
	if table.Bytes() != 0 {
		t.Errorf("without sessions, the table has %d bytes, want 0", table.Bytes())
	}
}
