package client

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
)

// outageLimit is how long a command waits for an unavailable server while its action is running.
const outageLimit = 10 * time.Minute

// actionWatcher reports the progress of a bulk action until it finishes, even across a restart or an election.
type actionWatcher struct {
	send       func(ctx context.Context, method, uri string, body, answer any) error
	progress   *cli.Progress
	interrupts <-chan os.Signal // the first cancels the action; the second gives up waiting
}

// cancelLimit is how long an interrupted command tries to cancel its action.
const cancelLimit = 15 * time.Second

// watch polls the server and updates *action until the action has finished. It tolerates an unavailable server for
// outageLimit.
//
// After an interrupt or the cancellation of ctx, it sends DELETE to cancel the action and then polls again, but
// tolerates an outage only for cancelLimit. After a second interrupt, it gives up at the next failed request.
func (w actionWatcher) watch(ctx context.Context, actionName string, action *apitypes.Action) error {
	state := actionWatchState{method: http.MethodGet, ctxDone: ctx.Done(), maxOutage: outageLimit, outageStart: time.Now()}
	pause := 10 * time.Millisecond

	for !action.Ended {
		if interrupted := w.sleep(pause, state.ctxDone); interrupted {
			state.noteInterrupt()
		}
		pause = min(2*pause, 500*time.Millisecond)

		err := w.request(ctx, state.method, action)
		total := action.Done + action.Left
		status := fmt.Sprintf("%s: %d of %d", actionName, action.Done, total)
		switch {
		case err == nil:
			state.noteResponse()
		case !isOutage(err):
			return fmt.Errorf("%s: %w", status, err)
		case time.Since(state.outageStart) >= state.maxOutage:
			return fmt.Errorf("%s: %w; the action was not canceled and may continue: stop it with %s", status, err, commandLine("redrive", action.Queue, "-stop"))
		default:
			status += " (waiting for the server)"
		}
		w.progress.Report(status, action.Done, total)
	}
	return nil
}

// actionWatchState determines what watch sends next, and when it gives up.
type actionWatchState struct {
	method      string          // DELETE from the first interrupt until the server responds, and otherwise GET
	ctxDone     <-chan struct{} // nil once canceling
	canceling   bool
	maxOutage   time.Duration
	outageStart time.Time // the last response or the first interrupt
}

// noteInterrupt begins to cancel the action or, the second time, stops tolerating an outage.
func (s *actionWatchState) noteInterrupt() {
	if s.canceling {
		s.maxOutage = 0
		return
	}
	s.canceling = true
	s.method = http.MethodDelete
	s.ctxDone = nil // it stays closed, which must not count as a second interrupt
	s.maxOutage = cancelLimit
	s.outageStart = time.Now()
}

// noteResponse ends any outage, and returns to polling.
func (s *actionWatchState) noteResponse() {
	s.method = http.MethodGet
	s.outageStart = time.Now()
}

// request updates *action with one request, which outlives ctx because it may be the one that cancels the action.
func (w actionWatcher) request(ctx context.Context, method string, action *apitypes.Action) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer cancel()
	return w.send(ctx, method, "/api/v1/actions/"+action.ID, nil, action)
}

// sleep waits for d, and reports whether an interrupt or the closing of done has cut that short.
func (w actionWatcher) sleep(d time.Duration, done <-chan struct{}) (interrupted bool) {
	select {
	case <-time.After(d):
		return false
	case <-done:
		return true
	case <-w.interrupts:
		return true
	}
}

// isOutage reports whether a request may succeed once the server has restarted or has a leader.
func isOutage(err error) bool {
	if refused, ok := errors.AsType[*remote.RefusedError](err); ok {
		return refused.Status >= 500 || refused.Status == http.StatusMisdirectedRequest || refused.Status == http.StatusConflict
	}
	return cli.ExitCode(err) == cli.ExitUnavailable
}
