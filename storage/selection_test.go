package storage_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/storage"
)

// selectAll counts the messages in a state, and returns the request that deletes or releases them.
func selectAll(t *testing.T, s *storage.Store, state storage.MessageState, want int) storage.ActionRequest {
	t.Helper()
	n, token, err := s.SelectMessages(t.Context(), q, state, storage.MessageFilter{})
	if err != nil || n != int64(want) {
		t.Fatalf("selected %d, %v, want %d", n, err, want)
	}
	r := storage.ActionRequest{Queue: "q", Do: storage.Delete, State: state, Expect: -1, Selection: token}
	if state == storage.Reserved {
		r.Do = storage.Release
	}
	return r
}

func wantSpared(t *testing.T, s *storage.Store, r storage.ActionRequest, done int, spared string) {
	t.Helper()
	a := carryOut(t, s, r)
	left, _ := list(t, s, r.State, storage.MessageFilter{}, 10)
	if a.Done != int64(done) || a.Failed != 0 || a.Error != "" {
		t.Errorf("action %+v: got %+v, want %d done, and no failure or error", r, a, done)
	}
	if len(left) != 1 || string(left[0].Body) != spared {
		t.Errorf("action %+v left %+v, want only %q", r, left, spared)
	}
}

// The message that enters the state after the count is older than the count, so its ID does not reveal it.
func TestSelectionSparesLaterArrivals(t *testing.T) {
	for state, enter := range map[storage.MessageState]func(*testing.T, *storage.Session){
		storage.Dead:     func(t *testing.T, c *storage.Session) { buryFirst(t, c, "why") },
		storage.Delayed:  func(t *testing.T, c *storage.Session) { failNext(t, c, "why", time.Hour) },
		storage.Reserved: func(t *testing.T, c *storage.Session) { reserve(t, c, storage.ReserveOptions{}) },
	} {
		t.Run(state.String(), func(t *testing.T) {
			s := open(t, t.TempDir(), storage.Options{})
			c := s.NewSession()
			defer c.Close()
			put(t, c, "q", "counted")
			put(t, c, "q", "later")
			none := selectAll(t, s, state, 0)
			enter(t, c)
			wantSpared(t, s, none, 0, "counted")
			r := selectAll(t, s, state, 1)
			enter(t, c)
			wantSpared(t, s, r, 1, "later")
		})
	}
}

func TestSelectionOfBusyQueue(t *testing.T) {
	for _, n := range []int{3, 600, 50_001} { // looked up by ID, scanned for, and too many to list
		if n > 1000 && testmode.Reduced() {
			continue
		}
		synctest.Test(t, func(t *testing.T) {
			s := open(t, t.TempDir(), storage.Options{})
			c := s.NewSession()
			defer c.Close()
			put(t, c, "q", "due later")
			failNext(t, c, "why", time.Minute)
			putMany(t, s, "q", n, 10)
			r := selectAll(t, s, storage.Ready, n)
			get(t, c, "q")
			ack(t, c, "q")
			time.Sleep(2 * time.Minute)
			wantSpared(t, s, r, n-1, "due later")

			putMany(t, s, "q", n, 10)
			r = selectAll(t, s, storage.Ready, n+1)
			put(t, c, "q", "new")
			wantSpared(t, s, r, n+1, "new")
		})
	}
}

func TestWrongSelectionIsRefused(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	putMany(t, s, "q", 1, 10)
	for name, change := range map[string]func(*storage.ActionRequest){
		"queue":  func(r *storage.ActionRequest) { r.Queue = "other" },
		"state":  func(r *storage.ActionRequest) { r.State = storage.Dead },
		"filter": func(r *storage.ActionRequest) { r.Filter.Text = "x" },
		"displaced": func(*storage.ActionRequest) {
			for range 100 {
				selectAll(t, s, storage.Reserved, 0)
			}
		},
	} {
		r := selectAll(t, s, storage.Ready, 1)
		change(&r)
		if _, err := s.StartAction(t.Context(), r); !errors.Is(err, storage.ErrBadAction) {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

func TestSelectionSurvivesRestartOfAction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		s := open(t, dir, storage.Options{})
		c := s.NewSession()
		putMany(t, s, "q", 3, 10)
		put(t, c, "q", "later")
		for range 3 {
			failNext(t, c, "why", 2*time.Hour)
		}
		r := selectAll(t, s, storage.Delayed, 3)
		failNext(t, c, "why", time.Hour)
		c.Close()
		r.Rate = 1
		_, err := s.StartAction(t.Context(), r)
		if err := errors.Join(err, s.Close()); err != nil {
			t.Fatal(err)
		}
		s = open(t, dir, storage.Options{})
		time.Sleep(time.Minute)
		if left, _ := list(t, s, storage.Delayed, storage.MessageFilter{}, 10); len(left) != 1 || string(left[0].Body) != "later" {
			t.Errorf("left: %+v", left)
		}
	})
}
