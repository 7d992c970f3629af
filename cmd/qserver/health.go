package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/replication"
)

const healthTimeout = 10 * time.Second

func healthCommand() cli.Command {
	return cli.Command{
		Name:  "health",
		Usage: "[flags]",
		Short: "probe a server",
		Help: `Exits with 0 if the server is ready (GET /readyz). Otherwise it prints the reason and exits
with 1. It needs no credentials. Of a list of nodes, it checks only the first.
`,
		Run: health,
	}
}

// health implements qserver health, which asks a server whether it is ready or, with -live, whether it responds at all.
// It prints that state, or fails with ExitNotDone if the server is not in it.
func health(ctx context.Context, args, environ []string, stdout, _ io.Writer) error {
	flags := cli.NewFlags("health")
	target := remote.NewServer(flags, environ)
	live := flags.Bool("live",
		"check only that the process responds (GET /healthz). A slave, a recovering server and a cluster node "+
			"without a leader are live, but not ready")
	workers := flags.Bool("workers",
		"check that workers can take and ack jobs (GET /readyz?for=workers). This also passes while enqueues are "+
			"refused, as with a full disk")

	if _, err := cli.Parse(flags, args); err != nil {
		return err
	}
	if *live && *workers {
		return cli.UsageError("health: use either -live or -workers")
	}

	port, err := target.Port("") // a client for the server that the flags and environment select
	if err != nil {
		return err
	}
	port.Secret = nil // health checks are public, and deriving a key would cost each probe time and memory
	target.PrintWarnings(ctx)

	path, state := healthEndpoint(*live, *workers)
	ctx, cancel := context.WithTimeout(ctx, healthTimeout)
	defer cancel()
	if err := probeHealth(ctx, port, path); err != nil {
		return cli.WithCode(cli.ExitNotDone, fmt.Errorf("%s is not %s: %w", port.Address, state, err))
	}

	_, err = fmt.Fprintln(stdout, state)
	return err
}

// healthEndpoint returns the path that the flags -live and -workers select, and the state that it checks.
func healthEndpoint(live, workers bool) (path, state string) {
	switch {
	case live:
		return "/healthz", "live"
	case workers:
		return "/readyz?for=workers", "ready for workers"
	}
	return "/readyz", "ready"
}

// probeHealth requests a health endpoint, and returns nil if it reports success.
func probeHealth(ctx context.Context, port replication.Client, path string) error {
	const maxResponseBytes = 4096
	code, body, err := port.Ask(ctx, http.MethodGet, path, nil, maxResponseBytes)
	if err != nil {
		return err
	}
	return checkHealthResponse(code, body)
}

// checkHealthResponse returns nil if a health endpoint has responded with success, and otherwise the server's reason.
func checkHealthResponse(code int, body []byte) error {
	var response struct {
		Status string `json:"status"`
		Error  string `json:"error"`
	}
	parseErr := json.Unmarshal(body, &response)
	healthy := code == http.StatusOK && response.Status == "ok"
	if parseErr == nil && healthy {
		return nil
	}

	reason := response.Error
	if reason == "" {
		reason = fmt.Sprintf("unexpected response with HTTP status %d", code)
	}
	return fmt.Errorf("%s", cli.Printable(reason))
}
