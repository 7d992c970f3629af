package client

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/cmd/qserver/wording"
	"qserver/internal/apitypes"
	"qserver/internal/value"
	"qserver/storage/settings"
)

func pauseCommand() cli.Command {
	return cli.Command{
		Name:  "pause",
		Usage: "QUEUE [flags]",
		Short: "pause a queue",
		Help: `Stops delivering messages from a queue until you run qserver resume QUEUE. Workers can still
acknowledge the messages they hold. By default, producers are not affected.

  qserver pause mail -reason 'deploy 42' -for 30m
  qserver pause 'mail.*'       every queue with the prefix mail.

` + oneQueueHelp,
		Run: pause,
	}
}

func resumeCommand() cli.Command {
	return cli.Command{
		Name:  "resume",
		Usage: "QUEUE [flags]",
		Short: "resume a queue",
		Help: `Resumes a paused queue or pattern. Waiting workers receive messages immediately.

Resuming a pattern ends only that pattern's pause, and names the queues and longer patterns that
stay paused. A queue cannot be resumed while a pattern pauses it.
`,
		Run: resume,
	}
}

// pause implements qserver pause, which stops the deliveries, the enqueues or both for a queue or a pattern of queues.
func pause(ctx context.Context, args, environ []string, stdout, stderr io.Writer) error {
	flags, server, asJSON := queueFlags("pause", "print JSON, as in /api/v1", environ)
	var request apitypes.PauseRequest
	flags.StringVar(&request.What, "what", "reserve|enqueue|both", "reserve",
		"reserve stops delivery; enqueue makes set return NOT_STORED")
	flags.StringVar(&request.Reason, "reason", "TEXT", "", "reason to show in qserver status")
	const maxDuration = 10 * 365 * 24 * time.Hour
	var duration time.Duration
	flags.Func("for", "DURATION", "",
		"resume automatically after this long", value.Duration(&duration, time.Second, maxDuration))

	operands, err := parseQueueArgs(flags, server, args, "QUEUE")
	if err != nil {
		return err
	}
	if !slices.Contains([]string{"", "reserve", "enqueue", "both"}, request.What) {
		return cli.UsageError("pause: -what must be reserve, enqueue or both, not %q", request.What)
	}

	request.By = remote.Operator(environ) // the local user and host
	if duration > 0 {
		request.Until = duration.String()
	}

	scope, err := parseScope(operands[0])
	if err != nil {
		return cli.UsageError("pause: %w", err)
	}
	names := newNameCheck(server, args, stderr)
	if err := names.refuseList(ctx, scope); err != nil {
		return err
	}

	if err := changePause(ctx, server, scope, "pause", request, *asJSON, stdout); err != nil {
		return err
	}
	names.warnUnused(ctx, scope)
	return nil
}

// resume implements qserver resume, which ends the pause of a queue or a pattern of queues.
func resume(ctx context.Context, args, environ []string, stdout, stderr io.Writer) error {
	flags, server, asJSON := queueFlags("resume", "print JSON, as in /api/v1", environ)
	operands, err := parseQueueArgs(flags, server, args, "QUEUE")
	if err != nil {
		return err
	}

	scope, err := parseScope(operands[0])
	if err != nil {
		return cli.UsageError("resume: %w", err)
	}
	names := newNameCheck(server, args, stderr)
	if err := names.refuseAmbiguous(ctx, scope); err != nil {
		return err
	}

	if err := changePause(ctx, server, scope, "resume", nil, *asJSON, stdout); err != nil {
		return err
	}
	names.warnUnused(ctx, scope)
	if scope.Prefix {
		warnStillPaused(ctx, server, scope.Name, stderr)
	}
	return nil
}

// warnStillPaused names the queues and patterns with this prefix that have a pause of their own.
func warnStillPaused(ctx context.Context, server *remote.Server, prefix string, stderr io.Writer) {
	ctx, cancel := context.WithTimeout(ctx, warningTimeout)
	defer cancel()

	entries, err := fetchList[apitypes.OwnSettings](ctx, server, "/api/v1/settings", "settings")
	if err != nil {
		warn(stderr, "cannot check for other pauses: %s", cli.Printable(err.Error()))
		return
	}

	paused := 0
	for _, entry := range entries {
		name, _ := url.PathUnescape(entry.NameEscaped)
		if entry.Paused == nil || !strings.HasPrefix(name, prefix) {
			continue
		}

		paused++
		if paused <= maxWarnings {
			warn(stderr, "%s stays %s; to end that pause, run: %s",
				cli.Quoted(name), wording.Pause(entry.Paused), commandLine("resume", server.TypedName(name)))
		}
	}
	if paused > maxWarnings {
		warn(stderr, "%d pauses remain in all; qserver set lists them", paused)
	}
}

// changePause pauses or resumes a queue or pattern, and prints its new state. action is "pause" or "resume".
func changePause(
	ctx context.Context, server *remote.Server, scope settings.Scope, action string, body any,
	asJSON bool, stdout io.Writer,
) error {
	raw, err := requestJSON(ctx, server, http.MethodPost, scopePath(scope, action), body)
	if err != nil {
		return err
	}
	if asJSON {
		return json.NewEncoder(stdout).Encode(raw)
	}

	return writePauseState(stdout, scope.String(), raw)
}

// writePauseState decodes the response to a pause or resume, and prints the state of the queue or pattern.
func writePauseState(stdout io.Writer, queue string, raw json.RawMessage) error {
	var response struct {
		apitypes.Queue
		Items *int64 `json:"items"` // absent for a pattern
	}
	if err := json.Unmarshal(raw, &response); err != nil {
		return err
	}

	state := "resumed"
	if pauseText := wording.Pause(response.Paused); pauseText != "" {
		state = pauseText
	}

	text := cli.Quoted(queue) + " is " + state
	switch {
	case response.Items == nil: // a pattern has no counts
	case response.EnqueuedTotal == 0: // perhaps the name is wrong
		text += " (it has never had a message)"
	default:
		text += fmt.Sprintf(" (%d ready, %d reserved)", response.Ready, response.Reserved)
	}

	_, err := fmt.Fprintln(stdout, text)
	return err
}
