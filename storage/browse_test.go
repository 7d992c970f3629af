package storage_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/storage"
)

// list returns all messages that match, page by page.
func list(t *testing.T, s *storage.Store, state storage.MessageState, f storage.MessageFilter, limit int) (all []storage.Message, searched int64) {
	t.Helper()
	for next, first := "", true; first || next != ""; first = false {
		page, err := s.Messages(context.Background(), q, state, f, next, limit)
		if err != nil {
			t.Fatal(err)
		}
		all, searched, next = append(all, page.Messages...), searched+page.Searched, page.Next
	}
	return all, searched
}

// storeOfAllStates has the messages 1 to 6: two of them are ready, one is delayed, one reserved and two are dead.
func storeOfAllStates(t *testing.T) (*storage.Store, *storage.Session) {
	s := open(t, t.TempDir(), storage.Options{})
	c := s.NewSession()
	t.Cleanup(c.Close)
	bury(t, c, "user 7", "no such user 7\nat line 3")
	bury(t, c, "mail", "timeout")
	putReq(t, c, "q", storage.PutRequest{Body: []byte("held"), Trace: []byte("trace-3"), Expire: time.Now().Add(time.Hour)})
	reserve(t, c, storage.ReserveOptions{Lease: time.Minute})
	putReq(t, c, "q", storage.PutRequest{Body: []byte("later"), Delay: time.Hour, Trace: []byte("trace-4")})
	putReq(t, c, "q", storage.PutRequest{Body: []byte("second"), Priority: 9})
	putReq(t, c, "q", storage.PutRequest{Body: []byte("first"), Priority: 8, Flags: 5})
	return s, c
}

func TestMessagesOfEveryState(t *testing.T) {
	s, _ := storeOfAllStates(t)
	groups, err := storage.ErrorGroups(s, q)
	if err != nil {
		t.Fatal(err)
	}
	timeout := groups[slices.IndexFunc(groups, func(g storage.ErrorGroup) bool { return g.Text == "timeout" })].ErrorClass
	for _, tt := range []struct {
		name  string
		state storage.MessageState
		f     storage.MessageFilter
		want  string
	}{
		{"ready", storage.Ready, storage.MessageFilter{}, "first second"},
		{"delayed", storage.Delayed, storage.MessageFilter{}, "later"},
		{"reserved", storage.Reserved, storage.MessageFilter{}, "held"},
		{"dead", storage.Dead, storage.MessageFilter{}, "user 7 mail"},
		{"text of the body", storage.Ready, storage.MessageFilter{Text: "eco"}, "second"},
		{"text of the trace", storage.Delayed, storage.MessageFilter{Text: "ace-4"}, "later"},
		{"text of the trace, reserved", storage.Reserved, storage.MessageFilter{Text: "ace-3"}, "held"},
		{"text of the error", storage.Dead, storage.MessageFilter{Text: "line 3"}, "user 7"},
		{"text of nothing", storage.Reserved, storage.MessageFilter{Text: "ace-4"}, ""},
		{"error", storage.Dead, storage.MessageFilter{Error: "time"}, "mail"},
		{"error that only the body has", storage.Dead, storage.MessageFilter{Error: "mail"}, ""},
		{"group", storage.Dead, storage.MessageFilter{ErrorClass: timeout, HasErrorClass: true}, "mail"},
		{"group, not dead", storage.Ready, storage.MessageFilter{HasErrorClass: true}, ""},
		{"until long ago", storage.Dead, storage.MessageFilter{Until: time.Now().Add(-time.Hour)}, ""},
		{"until now", storage.Dead, storage.MessageFilter{Until: time.Now().Add(time.Hour)}, "user 7 mail"},
		{"until, not dead", storage.Delayed, storage.MessageFilter{Until: time.Now().Add(time.Hour)}, ""},
		{"ids", storage.Ready, storage.MessageFilter{IDs: []uint64{1, 3, 5}}, "second"},
		{"ids, reserved", storage.Reserved, storage.MessageFilter{IDs: []uint64{1, 3, 5}}, "held"},
		{"no ids", storage.Dead, storage.MessageFilter{IDs: []uint64{}}, ""},
		{"all at once", storage.Dead, storage.MessageFilter{IDs: []uint64{1, 2}, Text: "7", Error: "user"}, "user 7"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			for _, limit := range []int{1, 10} {
				var got []string
				all, _ := list(t, s, tt.state, tt.f, limit)
				for _, m := range all {
					got = append(got, string(m.Body))
				}
				if got := strings.Join(got, " "); got != tt.want {
					t.Errorf("%d a page: got %q, want %q", limit, got, tt.want)
				}
			}
		})
	}
}

func TestMessageByItsID(t *testing.T) {
	s, _ := storeOfAllStates(t)
	now := time.Now()
	near := func(a, b time.Time) bool { return a.Sub(b).Abs() < time.Minute }
	for id, want := range []func(m *storage.Message) bool{
		1: func(m *storage.Message) bool {
			return m.State == storage.Dead && near(m.Died, now) && near(m.First, now) && near(m.Last, now) && m.ErrorClass != 0 && m.Deliveries == 1
		},
		3: func(m *storage.Message) bool {
			h := m.ReservedBy
			return m.State == storage.Reserved && near(m.Expires, now.Add(time.Hour)) && string(m.Trace) == "trace-3" && near(h.Since, now) && h.Receipt != 0 &&
				h.Lease > 50*time.Second && h.Lease <= time.Minute
		},
		4: func(m *storage.Message) bool { return m.State == storage.Delayed && near(m.Due, now.Add(time.Hour)) },
		6: func(m *storage.Message) bool {
			return m.State == storage.Ready && near(m.Enqueued, now) && m.Flags == 5 && m.Priority == 8 && m.Due.IsZero() && m.ReservedBy == nil && string(m.Body) == "first"
		},
	} {
		if want == nil {
			continue
		}
		if m, err := s.Message(q, uint64(id), 100); err != nil || m.ID != uint64(id) || !want(&m) {
			t.Errorf("message %d: %+v, %+v, %v", id, m, m.ReservedBy, err)
		}
	}
	for _, tt := range []struct {
		name string
		id   uint64
	}{{"q", 0}, {"q", 7}, {"none", 1}} {
		if m, err := s.Message([]byte(tt.name), tt.id, 100); !errors.Is(err, storage.ErrNotFound) {
			t.Errorf("message %d of %s: %+v, %v", tt.id, tt.name, m, err)
		}
	}
}

// What has become of many messages is told at once. Those that are gone are left out.
func TestStatesOfMessages(t *testing.T) {
	s, c := storeOfAllStates(t)
	putReq(t, c, "q", storage.PutRequest{Body: []byte("done"), Priority: 1})
	other := s.NewSession()
	defer other.Close()
	reserve(t, other, storage.ReserveOptions{})
	ack(t, other, "q")
	var all []storage.MessageID
	for id := range uint64(9) {
		all = append(all, storage.MessageID{Queue: "q", ID: id})
	}
	got, err := s.States(append(all, storage.MessageID{Queue: "none", ID: 1}))
	want := map[storage.MessageID]storage.MessageState{
		{"q", 1}: storage.Dead, {"q", 2}: storage.Dead, {"q", 3}: storage.Reserved, {"q", 4}: storage.Delayed, {"q", 5}: storage.Ready, {"q", 6}: storage.Ready,
	}
	if err != nil || !maps.Equal(got, want) {
		t.Errorf("got %v, %v, want %v", got, err, want)
	}
}

// A queue may have very many priorities, and its ids lie in any order of them.
func TestMessageByItsIDAmongPriorities(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	c := s.NewSession()
	defer c.Close()
	pris := []uint32{1<<32 - 1, 0, 7, 7, 1, 1<<32 - 1, 0, 6, 8, 1 << 20}
	for i, pri := range pris {
		putReq(t, c, "q", storage.PutRequest{Body: fmt.Append(nil, i), Priority: pri})
	}
	for i, pri := range pris {
		if m, err := s.Message(q, uint64(i+1), 100); err != nil || m.Priority != pri || string(m.Body) != fmt.Sprint(i) {
			t.Errorf("message %d with priority %d: %+v, %v", i+1, pri, m, err)
		}
	}
}

// Whoever names messages by their ids need not wait until the queue is searched, nor go through its pages.
func TestMessagesWithIDsAreNotSearchedFor(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	c := s.NewSession()
	defer c.Close()
	for i := range 1000 {
		putReq(t, c, "q", storage.PutRequest{Priority: uint32(i % 3)})
		putReq(t, c, "q", storage.PutRequest{Priority: uint32(i % 3), Delay: time.Duration(1000-i) * time.Hour})
	}
	for _, tt := range []struct {
		state     storage.MessageState
		ids, want []uint64
	}{
		{storage.Ready, []uint64{1, 1501, 1599, 1999, 1503}, []uint64{1, 1501, 1999, 1503, 1599}},
		{storage.Delayed, []uint64{1600, 2, 1502, 2000, 2, 3, 9999}, []uint64{2000, 1600, 1502, 2}},
		{storage.Reserved, []uint64{1001, 3, 1, 2, 7}, []uint64{1, 7, 3}},
	} {
		for range 500 {
			if tt.state == storage.Reserved {
				reserve(t, c, storage.ReserveOptions{})
			}
		}
		var got []uint64
		all, searched := list(t, s, tt.state, storage.MessageFilter{IDs: tt.ids}, 3)
		for _, m := range all {
			got = append(got, m.ID)
		}
		if !slices.Equal(got, tt.want) || searched > 200 {
			t.Errorf("%s: got %d after %d messages, want %d", tt.state, got, searched, tt.want)
		}
	}
}

// Large bodies are cut in lists, and whole by their id.
func TestMessagesWithLargeBodies(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{SegmentBytes: 16 << 20})
	c := s.NewSession()
	defer c.Close()
	for range 40 {
		put(t, c, "q", strings.Repeat("x", 100_000)+"end")
	}
	for range 20 {
		reserve(t, c, storage.ReserveOptions{})
	}
	for _, state := range []storage.MessageState{storage.Ready, storage.Reserved} {
		page, err := s.Messages(context.Background(), q, state, storage.MessageFilter{Text: "end"}, "", 100)
		if n := len(page.Messages); err != nil || n != 16 || page.Next == "" {
			t.Errorf("%s: %d messages, next %q, %v; want a page of 1 MiB", state, n, page.Next, err)
		}
		all, _ := list(t, s, state, storage.MessageFilter{}, 100)
		for _, m := range all {
			if len(m.Body) != 64<<10 || m.Size != 100_003 {
				t.Errorf("%s: a body of %d bytes, size %d", state, len(m.Body), m.Size)
			}
		}
		for most, want := range map[int]int{1 << 20: 100_003, 1000: 1000, 0: 0} {
			if m, err := s.Message(q, all[19].ID, most); len(all) != 20 || err != nil || len(m.Body) != want {
				t.Errorf("%s: %d messages, the last has %d bytes, %v; want %d", state, len(all), len(m.Body), err, want)
			}
		}
	}
}

// A search ends when it has looked at enough, and goes on where it ended.
func TestMessagesSearchAPartAtATime(t *testing.T) {
	testmode.NeedFull(t) // 110,000 messages take a second
	s := open(t, t.TempDir(), storage.Options{SegmentBytes: 32 << 20})
	putMany(t, s, "q", 110_000, 1)
	page, err := s.Messages(context.Background(), q, storage.Ready, storage.MessageFilter{Text: "m109999 "}, "", 10)
	if err != nil || len(page.Messages) != 0 || page.Searched != 100_000 || page.Next == "" {
		t.Fatalf("the first part: %+v, %v", page, err)
	}
	page, err = s.Messages(context.Background(), q, storage.Ready, storage.MessageFilter{Text: "m109999 "}, page.Next, 10)
	if err != nil || len(page.Messages) != 1 || page.Searched != 10_000 || page.Next != "" {
		t.Errorf("the second part: %d messages of %d, next %q, %v", len(page.Messages), page.Searched, page.Next, err)
	}
	if _, err := s.Messages(context.Background(), q, storage.Ready, storage.MessageFilter{}, "x", 10); !errors.Is(err, storage.ErrBadPage) {
		t.Errorf("a place that is none got %v", err)
	}
}

// What others hold or have acked is never listed as ready, also while they work.
func TestMessagesAreReadyAsShown(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{SegmentBytes: 1 << 16})
	putMany(t, s, "q", 3000, 10)
	done := make(chan struct{})
	go func() {
		defer close(done)
		c := s.NewSession()
		defer c.Close()
		for range 2900 {
			if _, ok, err := c.Reserve(q, storage.ReserveOptions{}); !ok || err != nil {
				t.Errorf("reserve: %v, %v", ok, err)
				return
			}
			if err := errors.Join(c.Ack(q, storage.Pick{}), c.Commit()); err != nil {
				t.Error(err)
			}
		}
	}()
	for over := false; !over; {
		select {
		case <-done:
			over = true
		default:
		}
		st, _ := s.Queue(q)
		page, err := s.Messages(context.Background(), q, storage.Ready, storage.MessageFilter{}, "", 10)
		if err != nil || len(page.Messages) != 10 {
			t.Fatalf("%d messages, %v", len(page.Messages), err)
		}
		if first := page.Messages[0].ID; int64(first) <= st.TotalAcked {
			t.Fatalf("message %d is listed, and %d were acked before", first, st.TotalAcked)
		}
	}
}

// Many reserved messages are all listed once, in the order in which they were taken, whatever the pages.
func TestManyReservedMessages(t *testing.T) {
	const n = 700
	s := open(t, t.TempDir(), storage.Options{})
	putMany(t, s, "q", n, 1)
	putMany(t, s, "other", n, 1)
	c := s.NewSession()
	defer c.Close()
	var want []uint64
	for range n {
		want = append(want, reserve(t, c, storage.ReserveOptions{}).ID)
		get(t, c, "other")
	}
	for _, limit := range []int{n + 1, n, 100, 7} {
		var got []uint64
		all, _ := list(t, s, storage.Reserved, storage.MessageFilter{}, limit)
		for _, m := range all {
			got = append(got, m.ID)
		}
		if !slices.Equal(got, want) {
			t.Errorf("pages of %d: %d messages, want %d", limit, len(got), len(want))
		}
	}
}

// A listing can be running a checkpoint when the store fails. Abandon closes the files as a failed store does: without a last
// checkpoint, which would have waited for the running one.
func TestFilesOutlastARunningCheckpoint(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	finishCheckpoint := storage.HoldCheckpoints(s)
	defer finishCheckpoint()

	closed := make(chan error, 1)
	go func() { closed <- storage.Abandon(s) }()
	select {
	case <-closed:
		t.Fatal("the files were closed during a checkpoint")
	case <-time.After(100 * time.Millisecond):
	}

	finishCheckpoint()
	if err := <-closed; err != nil {
		t.Error(err)
	}
}

// A look at messages that the end of the store interrupts is no corruption.
func TestLookAtClosedStore(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	putMany(t, s, "q", 1, 1)
	if _, err := s.CountMessages(t.Context(), []byte("q"), storage.Ready, storage.MessageFilter{}); err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	_, err := s.CountMessages(t.Context(), []byte("q"), storage.Ready, storage.MessageFilter{})
	if !errors.Is(err, storage.ErrClosed) || errors.Is(err, storage.ErrCorrupt) || s.Corrupt() {
		t.Errorf("got %v, damaged: %v; want %v", err, s.Corrupt(), storage.ErrClosed)
	}
}
