package storage_test

import (
	"context"
	"errors"
	"maps"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
	"qserver/storage/queue"
)

const (
	outageReason = "waiting for database: refused"
	outageNote   = outageReason + "\ngive-back 1 at 1799067217"
)

// requeueNext reserves the next message of q, and requeues it for a minute. With an error, that is a give-back.
func requeueNext(t *testing.T, s *storage.Store, errorText string) {
	t.Helper()
	c := s.NewSession()
	defer c.Close()

	d := reserve(t, c, storage.ReserveOptions{})
	report := queue.Report{Cause: queue.CauseRequeued, Delay: time.Minute, Error: []byte(errorText)}
	noError(t, errors.Join(c.End(q, storage.Pick{Receipt: d.Receipt}, report), c.Commit()))
}

// wantRetries checks the errors of q's retries, both as groups and as messages.
func wantRetries(t *testing.T, when string, s *storage.Store, want map[string]int64) {
	t.Helper()
	if got := retryCounts(t, s); !maps.Equal(got, want) {
		t.Errorf("%s: the groups of retries are %v, want %v", when, got, want)
	}

	page, err := s.Messages(context.Background(), q, storage.Delayed, storage.MessageFilter{Retrying: true}, "", 10)
	noError(t, err)
	if len(page.Messages) != len(want) {
		t.Errorf("%s: %d retries are listed, want %d", when, len(page.Messages), len(want))
	}
}

func actOnRetries(t *testing.T, s *storage.Store, do storage.ActionKind) {
	t.Helper()
	request := storage.ActionRequest{Do: do, Queue: "q", State: storage.Delayed, Expect: 1}
	request.Filter.Retrying = true
	action, err := s.StartAction(t.Context(), request)
	noError(t, err)

	waitFor(t, "the action", func() bool { action, _ = s.ActionByID(action.ID); return action.Ended })
	if action.Done != 1 {
		t.Fatalf("the action has changed %d retries, want 1", action.Done)
	}
}

func TestGiveBackIsListedAsRetry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir, want := t.TempDir(), map[string]int64{outageReason: 1}
		s := open(t, dir, storage.Options{})
		set(t, s, "q", "max_deliveries=1")
		putMany(t, s, "q", 1, 0)

		// The second requeue passes the job over, and so does the third, after an operator has released it.
		for round, errorText := range []string{outageNote, "", ""} {
			requeueNext(t, s, errorText)
			wantRetries(t, "at once", s, want)

			noError(t, storage.Abandon(s))
			s = open(t, dir, storage.Options{})
			wantRetries(t, "after a crash", s, want)

			noError(t, s.Close())
			s = open(t, dir, storage.Options{})
			wantRetries(t, "after a restart", s, want)

			pass(30 * time.Second)
			if st, _ := s.Queue(q); st.FailingSince != 0 || st.Dead != 0 {
				t.Errorf("the queue is failing since %d, and has %d dead letters", st.FailingSince, st.Dead)
			}

			if round == 0 {
				pass(30 * time.Second)
			} else {
				actOnRetries(t, s, storage.Redrive)
			}
		}

		c := s.NewSession()
		defer c.Close()
		reserve(t, c, storage.ReserveOptions{})
		info, err := c.Info(q, storage.Pick{})
		if err != nil || info.Deliveries != 0 || string(info.Error) != outageReason+"\ngive-back 1 at 0" {
			t.Errorf("the job has used %d attempts, and has the error %q (%v)", info.Deliveries, info.Error, err)
		}
	})
}

func TestGiveBackIsListedAfterPromotion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := storage.Options{Sync: storage.SyncNever, SegmentBytes: 1 << 20}
		master := open(t, t.TempDir(), o)
		master.Retention().Retain("2", 0)
		putMany(t, master, "q", 1, 0)
		slave := openSlave(t, t.TempDir(), o)

		requeueNext(t, master, outageNote)
		ship(t, master, slave, 1<<20)
		noError(t, slave.Checkpoint(t.Context()))
		storage.Evict(slave)

		pass(time.Minute)
		requeueNext(t, master, "")
		noError(t, master.StepDown(testMaster))
		ship(t, master, slave, 1<<20)
		noError(t, slave.Promote())
		wantRetries(t, "on the new master", slave, map[string]int64{outageReason: 1})
	})
}

// Workers run a job whose wait is over, unless it has no give-back left. See clients/testdata/give-backs.json.
func TestRedriveEndsTheWaitOfGiveBack(t *testing.T) {
	kick := func(t *testing.T, s *storage.Store) {
		c := s.NewSession()
		defer c.Close()
		_, err := c.Kick(q, 1)
		noError(t, errors.Join(err, c.Commit()))
	}

	const earlier = "HTTP 500\n" + outageReason
	for name, redrive := range map[string]func(*testing.T, *storage.Store){
		"action":      func(t *testing.T, s *storage.Store) { actOnRetries(t, s, storage.Redrive) },
		"kick":        kick,
		"dead letter": func(t *testing.T, s *storage.Store) { actOnRetries(t, s, storage.MarkDead); kick(t, s) },
	} {
		for count, want := range map[string]string{
			"\ngive-back 2 at 1799067217 for reads": "\ngive-back 2 at 0 for reads",
			"\ngive-back 5 at 1799067217":           "\ngive-back 4 at 0",
			"\ngive-back of another kind":           "\ngive-back of another kind",
		} {
			synctest.Test(t, func(t *testing.T) {
				dir := t.TempDir()
				s := open(t, dir, storage.Options{})
				putMany(t, s, "q", 1, 0)
				requeueNext(t, s, earlier+count)
				redrive(t, s)
				noError(t, storage.Abandon(s))

				c := open(t, dir, storage.Options{}).NewSession()
				defer c.Close()
				reserve(t, c, storage.ReserveOptions{})
				if info, err := c.Info(q, storage.Pick{}); err != nil || string(info.Error) != earlier+want {
					t.Errorf("%s: got the error %q (%v), want %q", name, info.Error, err, earlier+want)
				}
			})
		}
	}
}

// A redriven job has an error and no attempt too.
func TestRedrivenJobIsNoGiveBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		s := open(t, dir, storage.Options{})
		putMany(t, s, "q", 1, 0)
		requeueNext(t, s, outageNote)
		actOnRetries(t, s, storage.MarkDead)

		c := s.NewSession()
		_, err := c.Kick(q, 1)
		noError(t, errors.Join(err, c.Commit()))
		c.Close()

		requeueNext(t, s, "")
		wantRetries(t, "at once", s, nil)
		noError(t, s.Close())
		wantRetries(t, "after a restart", open(t, dir, storage.Options{}), nil)
	})
}

func TestDeadLetterAfterGiveBack(t *testing.T) {
	bury := func(t *testing.T, s *storage.Store) { actOnRetries(t, s, storage.MarkDead) }
	crash := func(t *testing.T, s *storage.Store) {
		pass(time.Minute)
		c := s.NewSession()
		reserve(t, c, storage.ReserveOptions{})
		c.Close()
	}
	failAndCrash := func(t *testing.T, s *storage.Store) {
		set(t, s, "q", "max_deliveries=2")
		pass(time.Minute)
		c := s.NewSession()
		failNext(t, c, "HTTP 502", time.Second)
		noError(t, c.Commit())
		c.Close()
		crash(t, s)
	}

	for _, tt := range []struct {
		errorText string
		die       func(*testing.T, *storage.Store)
		want      string
	}{
		{outageNote, bury, outageNote},
		{outageNote, crash, "connection ended"},
		{"HTTP 500\n" + outageNote, crash, "HTTP 500"},
		{outageNote, failAndCrash, "HTTP 502"},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := open(t, t.TempDir(), storage.Options{})
			set(t, s, "q", "max_deliveries=1")
			putMany(t, s, "q", 1, 0)
			requeueNext(t, s, tt.errorText)
			tt.die(t, s)
			synctest.Wait()

			page, err := s.Messages(context.Background(), q, storage.Dead, storage.MessageFilter{}, "", 10)
			if err != nil || len(page.Messages) != 1 {
				t.Fatalf("the dead letters are %+v (%v), want one", page.Messages, err)
			}
			if dead := page.Messages[0]; string(dead.Error) != tt.want || dead.LastWorker != "" {
				t.Errorf("got the error %q and the worker %q, want %q and none", dead.Error, dead.LastWorker, tt.want)
			}
		})
	}
}

func TestShortenedGiveBackKeepsItsCount(t *testing.T) {
	const count = "\ngive-back 5 at 1799067217"
	long := strings.Repeat("x", 200)
	for text, want := range map[string]string{
		outageNote:                           outageNote,
		long + "\n" + outageNote:             outageNote,
		"waiting for redis: " + long + count: "waiting for redis: " + long[:52] + "..." + count,
		long:                                 long[:97] + "...",
		"first\n" + long:                     "first\n" + long[:91] + "...",
	} {
		if got := storage.ShortenedError(queue.Report{Cause: queue.CauseRequeued, Error: []byte(text)}); got != want {
			t.Errorf("%q became %q, want %q", text, got, want)
		}
	}
}
