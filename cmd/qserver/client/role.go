package client

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/internal/value"
	"qserver/replication"
)

func promoteCommand() cli.Command {
	return cli.Command{
		Name:  "promote",
		Usage: "[flags]",
		Short: "fail over to a slave",
		Help: `Promotes the slave selected by -admin or -server. It stops replicating and accepts writes. It
remains the master after a restart, even if its command line still names the old master.

Without -force, it succeeds only if nothing is missing: the master has stopped cleanly, and its port
has refused connections since. If both servers are healthy, use qserver follow instead.

The old master becomes read-only once it can reach the new one. Until then, both accept writes.
Of a list of nodes, the command uses only the first.
`,
		Run: promote,
	}
}

// promote implements qserver promote, which asks a slave to become the master. It prints the log record at which the
// server took over, and how many of the old master's records it is known to lack.
func promote(ctx context.Context, args, environ []string, stdout, _ io.Writer) error {
	flags, server, asJSON := commonFlags("promote", "print JSON, as in /api/v1/promote", environ)
	server.UseFirstNodeOnly()
	force := flags.Bool("force", "promote even if confirmed jobs may be missing")
	if _, err := cli.Parse(flags, args); err != nil {
		return err
	}

	path := replication.PromotePath
	if *force {
		path += "?force=true"
	}

	raw, err := requestJSON(ctx, server, http.MethodPost, path, nil)
	if err != nil {
		return err
	}
	if *asJSON {
		return json.NewEncoder(stdout).Encode(raw)
	}

	var result replication.RoleAnswer
	if err := json.Unmarshal(raw, &result); err != nil {
		return err
	}

	fmt.Fprintf(stdout, "%s (data directory %s) is the master from record %d, in epoch %d; it was a slave of %s\n",
		server.Admin, result.Path, result.LSN, result.Epoch, result.Was)
	if result.Missing > 0 {
		noun := cli.Plural(int(result.Missing), "record")
		fmt.Fprintf(stdout, "known to be missing: %d %s from the old master\n", result.Missing, noun)
	}
	if result.AbortedBatches > 0 {
		fmt.Fprintf(stdout, "unfinished batches aborted, because they may lack members: %d\n", result.AbortedBatches)
	}
	if result.Warning != "" {
		fmt.Fprintf(stdout, "WARNING: %s\n", result.Warning)
	}
	return nil
}

func followCommand() cli.Command {
	return cli.Command{
		Name:  "follow",
		Usage: "[flags] HOST:PORT",
		Short: "swap master and slave",
		Help: `Swaps master and slave without data loss. Run it against the master, with the slave's HTTP address
as HOST:PORT. The master stops accepting writes, waits until the slave has every record on disk,
promotes the slave and starts replicating from it. This usually takes milliseconds. Then point your
clients at the new master. Only unleased jobs are redelivered. If a step fails before the promotion,
the old master resumes service.

Run it against a slave to select a different master, which must share the same history.
Of a list of nodes, the command uses only the first.
`,
		Run: follow,
	}
}

// follow implements qserver follow, which asks a server to become a slave of the one at HOST:PORT. If it is the master,
// the two swap roles. The server does the work; this only sends the request and prints the result.
func follow(ctx context.Context, args, environ []string, stdout, _ io.Writer) error {
	flags, server, asJSON := commonFlags("follow", "print JSON, as in /api/v1/follow", environ)
	server.UseFirstNodeOnly()
	var timeout time.Duration
	flags.Func("timeout", "DURATION", replication.SwitchoverTimeout.String(),
		"time limit for each of the two waits", value.Duration(&timeout, time.Millisecond, time.Minute))
	operands, err := cli.Parse(flags, args, "HOST:PORT")
	if err != nil {
		return err
	}

	newMaster, err := parseHostPort(operands[0])
	if err != nil {
		return cli.UsageError("follow %s: %w", operands[0], err)
	}

	query := url.Values{"master": {newMaster}, "timeout": {timeout.String()}}
	uri := replication.FollowPath + "?" + query.Encode()
	raw, err := requestJSON(ctx, server, http.MethodPost, uri, nil)
	if err != nil {
		return err
	}
	if *asJSON {
		return json.NewEncoder(stdout).Encode(raw)
	}

	var result replication.RoleAnswer
	if err := json.Unmarshal(raw, &result); err != nil {
		return err
	}

	_, err = fmt.Fprintf(stdout, "%s (data directory %s) follows %s from record %d\n",
		server.Admin, result.Path, result.Master, result.LSN)
	return err
}
