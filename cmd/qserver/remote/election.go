package remote

import (
	"context"
	"net/http"
	"time"

	"qserver/internal/apitypes"
	"qserver/replication"
)

// electionWait is how long a request is repeated while a cluster's leader is changing.
const electionWait = 5 * time.Second

// openAtLeader sends a request, and retries it for up to electionWait while a cluster's leader is changing.
func openAtLeader(
	ctx context.Context, client replication.Client, method, uri, contentType string, request []byte,
) (*http.Response, error) {
	const retryInterval = 50 * time.Millisecond
	deadline := time.Now().Add(electionWait)

	for {
		response, err := openOnce(ctx, client, method, uri, contentType, request)
		if !leaderNotReady(ctx, err) || time.Now().After(deadline) {
			return response, err
		}

		select {
		case <-ctx.Done():
			return nil, err
		case <-time.After(retryInterval):
		}
	}
}

// leaderNotReady reports whether a request found no leader, or was forwarded to a node that does not lead yet, or no
// longer does. Such a request had no effect.
func leaderNotReady(ctx context.Context, err error) bool {
	if RefusedAs(err, apitypes.CodeNoLeader) {
		// There has been no leader for a while, as when a new cluster's last node starts. Commands that display the
		// server's state report such an outage, instead of waiting for a leader.
		return ctx.Value(reportsOutages{}) == nil
	}
	return RefusedAs(err, apitypes.CodeLeaderChanging)
}

type reportsOutages struct{}

// ReportingOutages returns a context whose requests fail at once if the cluster has had no leader for a while. It is
// for commands that display the server's state.
func ReportingOutages(ctx context.Context) context.Context {
	return context.WithValue(ctx, reportsOutages{}, true)
}
