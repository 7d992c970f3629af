package qserver

import (
	"context"
	"errors"
	"fmt"
	"time"

	"qserver/clients/go/internal/testlink"
)

// drainDelay is a lease or retry delay that does not end during a test, even under a debugger.
const drainDelay = 24 * time.Hour

// Drain runs jobs one at a time until none is ready, including new ones and batch callbacks, and returns their number.
// It uses only Client, Queues and Handler, applies no timeout, and refuses any server that qservertest has not started.
//
// A job that fails, or returns [RetryLater], stays delayed until the server's MakeDue. [ErrPermanent] makes a dead
// letter. Every error of the handler but RetryLater ends the drain, and is returned. So does a job of an unknown kind,
// which fails at once, and one beyond the server's DrainLimit, which stays ready.
func (w Worker) Drain(ctx context.Context) (jobs int, err error) {
	if err := w.withDefaults().check(); err != nil {
		return 0, err
	}
	server := testlink.Find(w.Client.config.hosts)
	if server == nil {
		return 0, invalid("Drain needs a running server of qservertest.Start, but the client is for %s", w.Client)
	}

	for {
		job, err := w.reserveForDrain(ctx, server)
		if job == nil {
			return jobs, err
		}
		if jobs >= *server.DrainLimit {
			err := fmt.Errorf("%s is not empty after %d jobs: raise the server's DrainLimit, unless a job enqueues itself",
				job.Queue, jobs)
			return jobs, errors.Join(err, w.Client.Requeue(ctx, job, 0))
		}

		jobs++
		if err := w.runForDrain(ctx, job); err != nil {
			return jobs, err
		}
	}
}

// reserveForDrain returns nil if no job is ready, and no batch is about to enqueue its callback.
func (w Worker) reserveForDrain(ctx context.Context, server *testlink.Server) (*Job, error) {
	if job, err := w.Client.Reserve(ctx, w.Queues, 0, drainDelay); job != nil || err != nil {
		return job, err
	}
	if err := server.AwaitCallbacks(ctx); err != nil {
		return nil, err
	}
	return w.Client.Reserve(ctx, w.Queues, 0, drainDelay)
}

// runForDrain runs a job, and reports its outcome as Run would, except for the length of delays.
func (w Worker) runForDrain(ctx context.Context, job *Job) error {
	var run attempt
	failure := run.outcome(<-w.Handler.start(context.WithValue(ctx, attemptKey{}, &run), new(*job)))
	reason := truncateReason(fmt.Sprint(failure))
	_, unknownKind := find[unknownKindError](failure)

	var err error
	switch ctx := context.WithoutCancel(ctx); {
	case failure == nil:
		err = w.Client.Ack(ctx, job)
	case RetryDelay(failure) > 0 && !unknownKind:
		failure = nil
		err = w.Client.Requeue(ctx, job, drainDelay)
	case wraps(failure, ErrCannotWork):
		err = w.Client.Requeue(ctx, job, 0)
	case wraps(failure, ErrPermanent):
		err = w.Client.Bury(ctx, job, reason)
	default:
		err = w.Client.Fail(ctx, job, reason, drainDelay)
	}

	if err == nil || errors.Is(err, ErrLeaseLost) { // the job may have been canceled, even by its own handler
		return failure
	}
	return errors.Join(failure, err)
}

// checkIsolation keeps an application's test from a server that the environment has selected. Replacing QSERVER_URL is
// not enough, because Go may initialize the application's packages, and their clients, before qservertest.
func (c *config) checkIsolation() error {
	if c.fromEnvironment && testlink.Active.Load() && testlink.Find(c.hosts) == nil {
		return invalid("a test that imports qservertest cannot use the inherited QSERVER_URL: pass the application the " +
			`test server's Client, or call t.Setenv("QSERVER_URL", server.URL) before it creates its own`)
	}
	return nil
}
