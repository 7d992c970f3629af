package storage_test

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"qserver/storage"
	"qserver/storage/settings"
)

func strictLimits() storage.Options {
	return storage.Options{MaxItemSize: 10, CheckQueueName: func(name []byte) error {
		if bytes.ContainsRune(name, '/') {
			return errors.New("no slashes")
		}
		return nil
	}}
}

func TestLimitsApplyToEveryRequest(t *testing.T) {
	s := open(t, t.TempDir(), strictLimits())
	c := s.NewSession()
	defer c.Close()
	put(t, c, "q", "0123456789")
	held, large := reserve(t, c, storage.ReserveOptions{}), make([]byte, 11)
	enqueue := func(name string, p storage.PutRequest) error {
		_, err := c.Enqueue([]byte(name), p)
		return err
	}
	_, redrive := s.StartAction(t.Context(), storage.ActionRequest{Queue: "q", To: "a/b", State: storage.Dead, Expect: -1})
	for name, tt := range map[string]struct{ got, want error }{
		"body":    {enqueue("q", storage.PutRequest{Body: large, FromKey: true}), storage.ErrTooLarge},
		"trace":   {enqueue("q", storage.PutRequest{Trace: make([]byte, 129)}), storage.ErrTooLarge},
		"dedup":   {enqueue("q", storage.PutRequest{Dedup: make([]byte, 40_000)}), storage.ErrTooLarge},
		"cas":     {c.ReplaceBody(q, held.Receipt, large, 0, time.Time{}), storage.ErrTooLarge},
		"name":    {enqueue("a/b", storage.PutRequest{}), settings.ErrName},
		"redrive": {redrive, settings.ErrName},
		"set":     {s.ChangeSettings(settings.Scope{Name: "a/b"}, func(v *settings.Values) error { return v.Parse("rate", "1") }), settings.ErrName},
	} {
		if !errors.Is(tt.got, tt.want) {
			t.Errorf("%s: got %v, want %v", name, tt.got, tt.want)
		}
	}
	ack(t, c, "q")
	if st := s.Stats(); st.Queues != 1 || st.TotalItems != 1 {
		t.Errorf("%d queues and %d messages after the refusals", st.Queues, st.TotalItems)
	}
}

func TestLimitsSpareAcceptedMessages(t *testing.T) {
	dir, body := t.TempDir(), strings.Repeat("x", 100)
	master, err := storage.Open(dir, storage.Options{SegmentBytes: 1 << 20, MinFreeDisk: 1, RetainAll: true})
	if err != nil {
		t.Fatal(err)
	}
	put(t, master.NewSession(), "a/b", body)
	if err := master.SetRecurringJob(storage.RecurringJob{Name: "job", Queue: "a/b", Line: "@daily", Body: []byte(body), Paused: true}); err != nil {
		t.Fatal(err)
	}
	slave := openSlave(t, t.TempDir(), strictLimits())
	ship(t, master, slave, 1<<20)
	wantCounts(t, slave, "a/b", 1, 1, 0)
	if err := storage.Abandon(master); err != nil {
		t.Fatal(err)
	}
	s := open(t, dir, strictLimits())
	if _, err := s.RunRecurringJob("job"); err != nil {
		t.Fatal(err)
	}
	carryOut(t, s, storage.ActionRequest{Queue: "a/b", To: "q", State: storage.Ready, Expect: 2})
	if got := drain(t, s, "q"); !slices.Equal(got, []string{body, body}) {
		t.Errorf("after the move from a/b: drained %q, want %q twice", got, body)
	}
}

func TestMoveCreatesNoQueueBeyondMemory(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{Memory: 256 << 10})
	c := s.NewSession()
	defer c.Close()
	put(t, c, "q", "stays")
	var err error
	for i := 0; err == nil; i++ {
		err = s.ChangeSettings(settings.Scope{Name: fmt.Sprint(i)}, func(v *settings.Values) error { return v.Parse("rate", "1") })
	}
	if a := carryOut(t, s, storage.ActionRequest{Queue: "q", To: "new", State: storage.Ready, Expect: 1}); a.Error != storage.ErrNoMemory.Error() {
		t.Errorf("move to a new queue after %v: got %+v, want ErrNoMemory", err, a)
	}
	wantCounts(t, s, "q", 1, 1, 0)
}

func TestPauseAtTheQueueLimit(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{Memory: 512 << 10, Sync: storage.SyncNever})
	c := s.NewSession()
	defer c.Close()
	put(t, c, "mail", "x")
	if n, err := putQueues(c, 5000); !errors.Is(err, storage.ErrNoMemory) {
		t.Fatalf("queue %d: %v, want a refusal", n, err)
	}
	pause := func(name string, prefix bool) error {
		return s.ChangeSettings(settings.Scope{Name: name, Prefix: prefix}, func(v *settings.Values) error {
			v.Has, v.Pause.Enqueue = settings.HasPause, true
			return nil
		})
	}
	if err := pause("new", false); !errors.Is(err, storage.ErrNoMemory) {
		t.Errorf("new queue: %v, want a refusal", err)
	}
	err := errors.Join(pause("mail", false), pause("tenant.", true))
	if err != nil {
		t.Fatalf("existing queue and pattern: %v", err)
	}
	for i := 0; i < 100 && err == nil; i++ {
		err = pause(fmt.Sprint("pattern", i), true)
	}
	if !errors.Is(err, storage.ErrNoMemory) {
		t.Errorf("100 more patterns: %v, want a refusal", err)
	}
}
