package server

import (
	"context"
	"fmt"
	"io"
	"net"
	"time"

	"qserver/cmd/qserver/config"
)

// hostName returns the host of an address if resolving it depends on a name service, and otherwise "".
func hostName(address string) string {
	host, _, _ := net.SplitHostPort(address)
	if net.ParseIP(host) != nil || host == "localhost" {
		return ""
	}
	return host
}

// hostNameWait is how long a cluster node waits for its own host names.
const hostNameWait = 2 * time.Minute

// AwaitHostNames retries the host names in a cluster node's -listen and -admin until they resolve, because
// orchestrators publish a node's name only after it has started. It gives up after hostNameWait and leaves the error to
// New.
func AwaitHostNames(
	ctx context.Context,
	cfg *config.Config,
	lookup func(context.Context, string) ([]string, error),
	stderr io.Writer,
) {
	if len(cfg.Cluster) == 0 {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, hostNameWait)
	defer cancel()

	for _, host := range []string{hostName(cfg.Listen), hostName(cfg.Admin)} {
		if host == "" {
			continue
		}

		_, err := lookup(ctx, host)
		if err == nil {
			continue
		}

		fmt.Fprintf(stderr, "qserver: %v; retrying for up to %v\n", err, hostNameWait)
		if !retryLookup(ctx, host, lookup) {
			return
		}
	}
}

// retryLookup looks up host every second, and reports whether it resolved before ctx ended.
func retryLookup(ctx context.Context, host string, lookup func(context.Context, string) ([]string, error)) bool {
	for {
		select {
		case <-ctx.Done():
			return false
		case <-time.After(time.Second):
		}

		if _, err := lookup(ctx, host); err == nil {
			return true
		}
	}
}
