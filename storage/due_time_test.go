package storage_test

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
	"qserver/storage/queue"
	"qserver/storage/settings"
)

func TestMoveKeepsDueTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = 40 // more than stay in memory
		s := open(t, t.TempDir(), storage.Options{Window: 2, RetainAll: true})
		slave := openSlave(t, t.TempDir(), storage.Options{Window: 2})
		c, worker := s.NewSession(), s.NewSession()
		defer c.Close()
		defer worker.Close()
		due := time.Now().Add(time.Minute)
		for range n {
			putReq(t, c, "old", storage.PutRequest{Body: []byte("later"), Delay: time.Minute})
		}
		w, woken := wait(worker, storage.ReserveOptions{})
		pass(10 * time.Second)
		carryOut(t, s, storage.ActionRequest{Queue: "old", To: "q", State: storage.Delayed, KeepDue: true, Expect: n})
		ship(t, s, slave, 1) // one record at a time
		for _, node := range []*storage.Store{s, slave} {
			wantCounts(t, node, "old", 0, 0, 0)
			wantCounts(t, node, "q", n, 0, 0)
		}
		wantSameMessages(t, s, slave, "q")
		<-woken
		if _, d, ok, err := w.Take(); !ok || d.ID != 1 || string(d.Body) != "later" || !time.Now().Equal(due) {
			t.Fatalf("Take: got %+v, %v, %v after the due time, want message 1 (later) exactly on time", d, err, time.Since(due))
		}
		time.Sleep(2 * time.Second)
		if got := drain(t, s, "q"); len(got) != n-1 {
			t.Errorf("%d further messages, want %d", len(got), n-1)
		}
	})
}

func TestExpiryBeforeDueIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log, err := os.Create(filepath.Join(t.TempDir(), "log"))
		if err != nil {
			t.Fatal(err)
		}
		defer log.Close()
		s := open(t, t.TempDir(), storage.Options{Window: 2, Log: slog.New(slog.NewTextHandler(log, nil))})
		c := s.NewSession()
		defer c.Close()
		expire := time.Now().Add(10 * time.Second)
		putReq(t, c, "q", storage.PutRequest{Expire: expire})
		reserve(t, c, storage.ReserveOptions{})
		if err := c.Fail(q, storage.Pick{}, storage.Failure{How: queue.RetryAfterDelay, Delay: time.Minute}); err != nil {
			t.Fatal(err)
		}
		for range 20 {
			for _, delay := range []time.Duration{0, time.Second, 10 * time.Second, time.Minute} {
				// Only an import may be due after its expiry.
				putReq(t, c, "q", storage.PutRequest{DueMS: time.Now().Add(delay).UnixMilli(), Expire: expire, Imported: true})
			}
		}
		if err := s.Checkpoint(t.Context()); err != nil { // most of them leave memory
			t.Fatal(err)
		}
		time.Sleep(15 * time.Second)
		if st, _ := s.Queue(q); st.DeadExpired != 81 || st.ExpiredEarly != 41 || s.Stats().ExpiredEarly != 41 {
			t.Errorf("%d expired, %d of them early; want 81 and 41", st.DeadExpired, st.ExpiredEarly)
		}
		if text, _ := os.ReadFile(log.Name()); strings.Count(string(text), "expired before they were due") != 1 {
			t.Errorf("want one warning, got:\n%s", text)
		}
	})
}

func TestPausedQueueIsNotForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, t.TempDir(), storage.Options{ForgetAfter: time.Second})
		putMany(t, s, "q", 1, 1)
		drain(t, s, "q")
		err := s.ChangeSettings(settings.Scope{Prefix: true}, func(v *settings.Values) error {
			v.Has, v.Pause = settings.HasPause, settings.Pause{Reserve: true, Until: time.Now().Add(15 * time.Second).UnixMilli()}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		for _, want := range []int{1, 0} {
			time.Sleep(10 * time.Second)
			if queues, patterns := len(s.Queues("", 0)), len(s.PausedPatterns()); queues != want || patterns != want {
				t.Errorf("%d queues and %d paused patterns, want %d", queues, patterns, want)
			}
		}
	})
}

// A queue that a pause created has never held a message. Its idle time starts when it is resumed.
func TestResumedQueueIsNotForgottenAtOnce(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	for _, paused := range []bool{true, false} {
		err := s.ChangeSettings(settings.Scope{Name: "q"}, func(v *settings.Values) error {
			v.Has, v.Pause = settings.HasPause, settings.Pause{Reserve: paused}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		if err := storage.Housekeep(s); err != nil {
			t.Fatal(err)
		}
		if _, ok := s.Queue(q); !ok {
			t.Fatalf("paused %v: the queue was forgotten", paused)
		}
	}
}
