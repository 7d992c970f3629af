package storage_test

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
)

func TestDelayBeyondTTL(t *testing.T) {
	const stored = ""
	const unset = storage.UnsetDelay | storage.UnsetExpire
	for _, tt := range []struct {
		name      string
		settings  []string
		ignoreTTL bool
		ttl       time.Duration
		req       storage.PutRequest
		want      string
	}{
		{name: "own times", ttl: time.Second, req: storage.PutRequest{Delay: 3 * time.Second},
			want: "its delay is 3s, and its ttl is 1s"},
		{name: "equal times", ttl: time.Hour, req: storage.PutRequest{Delay: time.Hour},
			want: "its delay is 1h, and its ttl is 1h"},
		{name: "already expired", ttl: -time.Second, req: storage.PutRequest{Delay: time.Hour},
			want: "its delay is 1h, and its ttl is 0s"},
		{name: "the queue's TTL", settings: []string{"ttl=1m"},
			req:  storage.PutRequest{Delay: time.Hour, Unset: storage.UnsetExpire},
			want: "its delay is 1h, and the queue's ttl is 1m"},
		{name: "the queue's delay", settings: []string{"delay=1h"}, ttl: time.Minute,
			req:  storage.PutRequest{Unset: storage.UnsetDelay},
			want: "the queue's delay is 1h, and its ttl is 1m"},
		{name: "both of the queue", settings: []string{"delay=1h", "ttl=1m"}, req: storage.PutRequest{Unset: unset},
			want: "the queue's delay is 1h, and the queue's ttl is 1m"},
		{name: "due just in time", ttl: time.Second + time.Millisecond, req: storage.PutRequest{Delay: time.Second}},
		{name: "own TTL overrides", settings: []string{"ttl=1m"}, ttl: 2 * time.Hour, req: storage.PutRequest{Delay: time.Hour}},
		{name: "ignored TTL", ignoreTTL: true, ttl: time.Second, req: storage.PutRequest{Delay: time.Hour}},
		{name: "import", ttl: time.Second, req: storage.PutRequest{DueMS: time.Now().Add(time.Hour).UnixMilli(), Imported: true}},
		{name: "outbox", settings: []string{"ttl=1m"},
			req:  storage.PutRequest{Delay: time.Hour, Unset: storage.UnsetExpire, Imported: true},
			want: "its delay is 1h, and the queue's ttl is 1m"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := open(t, t.TempDir(), storage.Options{IgnoreTTL: tt.ignoreTTL})
				set(t, s, "q", tt.settings...)
				c := s.NewSession()
				defer c.Close()

				if tt.ttl != 0 {
					tt.req.Expire = time.Now().Add(tt.ttl)
				}
				id, err := c.Enqueue(q, tt.req)
				if tt.want == stored {
					if id == 0 || err != nil {
						t.Errorf("got ID %d and %v, want a stored job", id, err)
					}
				} else if !errors.Is(err, storage.ErrBadOption) || !strings.HasSuffix(err.Error(), tt.want) {
					t.Errorf("got ID %d and %v, want ErrBadOption with %q", id, err, tt.want)
				}
			})
		})
	}
}

func TestDelayBeyondTTLChangesNothing(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	c := s.NewSession()
	defer c.Close()

	first := storage.PutRequest{Key: "k", Dedup: []byte("first"), Delay: time.Hour, Unset: storage.UnsetExpire}
	putReq(t, c, "q", first)
	set(t, s, "q", "ttl=1m")

	if _, err := c.Enqueue(q, first); err != nil {
		t.Errorf("resending a stored job: got %v, want success", err)
	}

	debounced := first
	debounced.Dedup = []byte("second")
	if _, err := c.Enqueue(q, debounced); !errors.Is(err, storage.ErrBadOption) {
		t.Errorf("a new version: got %v, want ErrBadOption", err)
	}
	if err := c.Commit(); err != nil {
		t.Fatal(err)
	}
	if st, _ := s.Queue(q); st.Delayed != 1 || st.TotalItems != 1 {
		t.Errorf("%d jobs are delayed of %d enqueued, want only the first version", st.Delayed, st.TotalItems)
	}

	debounced.Delay = time.Second
	if id := putReq(t, c, "q", debounced); id == 0 {
		t.Error("the corrected job was dropped for the dedup ID of the refused one")
	}
}

func TestScheduleWithDelayBeyondTTL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, t.TempDir(), storage.Options{})
		late := storage.RecurringJob{Name: "late", Queue: "slow", Line: "every 10s", TTL: time.Minute}
		setSchedule(t, s, late)
		setSchedule(t, s, storage.RecurringJob{Line: "every 10s"})
		set(t, s, "slow", "delay=1h")

		const want = "the queue's delay is 1h, and its ttl is 1m"
		if err := s.SetRecurringJob(late); !errors.Is(err, storage.ErrBadRecurringJob) || !strings.HasSuffix(err.Error(), want) {
			t.Errorf("SetRecurringJob: got %v, want ErrBadRecurringJob with %q", err, want)
		}
		if _, err := s.RunRecurringJob("late"); err == nil || !strings.HasSuffix(err.Error(), want) {
			t.Errorf("RunSchedule: got %v, want %q", err, want)
		}

		time.Sleep(35 * time.Second)
		synctest.Wait()
		if st, _ := s.Queue([]byte("slow")); st.TotalItems != 0 {
			t.Errorf("%d runs were stored that can never be due", st.TotalItems)
		}
		if st, _ := s.Queue(q); st.Items != 3 {
			t.Errorf("another recurring job ran %d times, want 3", st.Items)
		}
	})
}
