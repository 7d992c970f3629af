package qserver

import (
	"context"
	"errors"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

func TestHandlerAtShutdownDeadline(t *testing.T) {
	const deadline = time.Minute
	afterStop := func(err error) Handler {
		return func(ctx context.Context, _ *Job) error { <-ctx.Done(); return err }
	}
	deaf := func(context.Context, *Job) error { time.Sleep(time.Hour); return nil }
	derived := func(ctx context.Context, job *Job) error {
		ctx, cancel := context.WithTimeout(ctx, time.Hour)
		defer cancel()
		return afterStop(nil)(ctx, job)
	}
	// late checks its context before and after work that outlasts the deadline.
	late := func(before, after func(context.Context) error) Handler {
		return func(ctx context.Context, _ *Job) error {
			_ = before(ctx)
			time.Sleep(deadline + time.Second)
			_ = after(ctx)
			return nil
		}
	}
	nothing := func(context.Context) error { return nil }

	for name, test := range map[string]struct {
		handler       Handler
		timeout, took time.Duration
		want          string
	}{
		"swallowed Done":       {afterStop(nil), 0, deadline, "release"},
		"derived context":      {derived, 0, deadline, "release"},
		"swallowed Err":        {late(nothing, context.Context.Err), 0, deadline + time.Second, "release"},
		"swallowed Cause":      {late(nothing, context.Cause), 0, deadline + time.Second, "release"},
		"unaware success":      {late(context.Context.Err, nothing), 0, deadline + time.Second, "ack"},
		"simultaneous success": {func(context.Context, *Job) error { time.Sleep(deadline); return nil }, 0, deadline, "ack"},
		"permanent error":      {afterStop(ErrPermanent), 0, deadline, "release"},
		"ignored":              {deaf, 0, deadline + gracePeriod, "release"},
		"later timeout":        {deaf, deadline + time.Second, deadline + gracePeriod, "release"},
		"earlier timeout":      {deaf, deadline - time.Second, deadline - time.Second + gracePeriod, "fail"},
	} {
		synctest.Test(t, func(t *testing.T) {
			stopped, stop := context.WithCancel(t.Context())
			stop()
			shutdown, unwatch := Worker{ShutdownTimeout: deadline}.shutdownDeadline(stopped)
			defer unwatch()

			start, got := time.Now(), "ack"
			err := test.handler.run(t.Context(), Job{}, test.timeout, shutdown)
			if _, interrupted := errors.AsType[interruptedError](err); interrupted {
				got = "release"
			} else if err != nil {
				got = "fail"
			}
			if took := time.Since(start); got != test.want || took != test.took {
				t.Errorf("%s: got %s after %v, want %s after %v", name, got, took, test.want, test.took)
			}
			time.Sleep(time.Hour) // for the abandoned handler
		})
	}
}

func TestSecondSignalCutsShutdownTimeoutShort(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		signals := make(chan os.Signal, 1)
		ctx, stop := watchSignals(t.Context(), signals)
		defer stop()
		shutdown, unwatch := Worker{ShutdownTimeout: time.Hour}.shutdownDeadline(ctx)
		defer unwatch()

		start := time.Now()
		for range 3 { // the second is an echo, and does not prolong the time for echoes
			signals <- os.Interrupt
			<-ctx.Done()
			synctest.Wait()
			select {
			case <-shutdown:
				if got := time.Since(start); got < signalEcho {
					t.Errorf("a signal after %v has ended the timeout", got)
				}
				return
			case <-time.After(300 * time.Millisecond):
			}
		}
		t.Error("a second signal has not ended the timeout")
	})
}
