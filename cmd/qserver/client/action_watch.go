package client

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"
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
	prefix     string           // that QSERVER_URL adds to a typed name
}

// cancelLimit is how long an interrupted command tries to cancel its action.
const cancelLimit = 15 * time.Second

// watch polls the server and updates *action until the action has finished. It tolerates an unavailable server for
// outageLimit.
//
// After an interrupt or the cancellation of ctx, it sends DELETE to cancel the action and then polls again, but
// tolerates an outage only for cancelLimit. After a second interrupt, it gives up at the next failed request.
func (w actionWatcher) watch(ctx context.Context, actionName string, action *apitypes.Action) error {
	const maxPause = 500 * time.Millisecond // between two requests

	method := http.MethodGet
	maxOutage := outageLimit
	outageStart := time.Now()
	canceling := false
	ctxDone := ctx.Done()
	pause := 10 * time.Millisecond

	for !action.Ended {
		interrupted := w.sleep(pause, ctxDone)
		if interrupted && canceling {
			maxOutage = 0 // second interrupt: give up at the next failure
		} else if interrupted {
			// First interrupt: send DELETE instead of GET until one succeeds.
			canceling = true
			method = http.MethodDelete
			maxOutage = cancelLimit
			outageStart = time.Now()
			ctxDone = nil // a canceled ctx must not count as a second interrupt
		}
		pause = min(2*pause, maxPause)

		err := w.request(ctx, method, action)
		total := action.Done + action.Left
		status := fmt.Sprintf("%s: %d of %d", actionName, action.Done, total)

		switch {
		case err == nil:
			method = http.MethodGet // any DELETE has arrived, so return to polling
			outageStart = time.Now()
		case !isOutage(err):
			return fmt.Errorf("%s: %w", status, err)
		case time.Since(outageStart) >= maxOutage:
			return fmt.Errorf("%s: %w; the action was not canceled and may continue: stop it with %s",
				status, err, commandLine("redrive", strings.TrimPrefix(action.Queue, w.prefix), "-stop"))
		default:
			status += " (waiting for the server)"
		}

		w.progress.Report(status, action.Done, total)
	}
	return nil
}

// request sends one request about the action, and stores the response in *action. It ignores the cancellation of ctx,
// because it may be the request that cancels the action on the server.
func (w actionWatcher) request(ctx context.Context, method string, action *apitypes.Action) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer cancel()

	return w.send(ctx, method, "/api/v1/actions/"+action.ID, nil, action)
}

// sleep waits for duration, and reports whether an interrupt or the closing of done has cut that short.
func (w actionWatcher) sleep(duration time.Duration, done <-chan struct{}) (interrupted bool) {
	select {
	case <-time.After(duration):
		return false
	case <-done:
		return true
	case <-w.interrupts:
		return true
	}
}

// isOutage reports whether a request may succeed once the server has restarted or has a leader.
func isOutage(err error) bool {
	refused, ok := errors.AsType[*remote.RefusedError](err)
	if !ok {
		return cli.ExitCode(err) == cli.ExitUnavailable
	}

	serverFailed := refused.Status >= http.StatusInternalServerError
	notReady := refused.Status == http.StatusMisdirectedRequest || refused.Status == http.StatusConflict
	return serverFailed || notReady
}
