package remote

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"time"

	"qserver/access"
	"qserver/admin/routes"
	"qserver/cmd/qserver/cli"
	"qserver/replication"
)

// searchTimeout is how long a request that reads messages may take. Such a request first waits until the server's
// checkpoint has caught up with its log.
const searchTimeout = 10 * time.Minute

// searchError says why the wait for a search was given up.
type searchError string

func (e searchError) Error() string { return string(e) }

// explainIfSearchAborted replaces err with the real cause if the context from withDefaultTimeout has canceled a search.
// The original error would suggest a wrong address.
func explainIfSearchAborted(ctx context.Context, client replication.Client, err error) error {
	cause, aborted := errors.AsType[searchError](context.Cause(ctx))
	if !aborted || cli.ExitCode(err) != cli.ExitUnavailable {
		return err
	}

	explained := fmt.Errorf("%s %w; check its log and qserver status", client.Address, cause)
	return cli.WithCode(cli.ExitUnavailable, explained)
}

// withDefaultTimeout returns a context with the time limit for a request: searchTimeout for a GET that reads messages,
// getTimeout for any other GET, and ChangeTimeout for other methods. A search is also canceled if the server stops
// responding to probes.
func withDefaultTimeout(
	ctx context.Context, client replication.Client, method, uri string,
) (context.Context, context.CancelFunc) {
	if method != http.MethodGet {
		return context.WithTimeout(ctx, ChangeTimeout)
	}

	parsed, err := url.ParseRequestURI(uri)
	isSearch := err == nil && routes.Find(method, parsed).Permission == access.See // the permission to read messages
	if !isSearch {
		return context.WithTimeout(ctx, getTimeout)
	}

	timeoutErr := searchError(fmt.Sprintf("has not finished its checkpoint and search in %v", searchTimeout))
	ctx, cancel := context.WithTimeoutCause(ctx, searchTimeout, timeoutErr)

	// Cancel early, with a different cause, if the server freezes. The goroutine also ends with ctx.
	ctx, giveUp := context.WithCancelCause(ctx)
	go func() {
		defer giveUp(searchError("stopped responding during the search"))
		waitUntilUnresponsive(ctx, client, getTimeout, cli.NewTerminalProgress(os.Stderr).Report)
	}()
	return ctx, cancel
}

// probe returns nil if the server responds within limit, with any status, and context.DeadlineExceeded itself if the
// time runs out.
func probe(ctx context.Context, client replication.Client, limit time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()

	const maxBodySize = 4 << 10
	_, _, err := client.Ask(ctx, http.MethodGet, "/healthz", nil, maxBodySize)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return err
}

// waitUntilUnresponsive probes the server periodically, and returns when the server does not respond or ctx ends.
func waitUntilUnresponsive(
	ctx context.Context, client replication.Client, interval time.Duration,
	progress func(step string, done, total int64),
) {
	start := time.Now()
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(interval):
		}

		if probe(ctx, client, getTimeout) != nil {
			return
		}

		secondsWaited := int64(time.Since(start).Seconds())
		progress("seconds spent waiting for the server's checkpoint and search", secondsWaited, 0) // the total is unknown
	}
}
