package client

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"

	"qserver/access"
	"qserver/cmd/qserver/cli"
	"qserver/internal/apitypes"
	"qserver/replication"
	"qserver/storage/settings"
)

// check returns a usage error for an action that any server would refuse, so that no preview offers it.
// TestDryRunAgreesWithTheAction compares it with the server's rules.
func (b *bulkRequest) check(sourceQueue string) error {
	if b.Do == "purge" {
		return nil
	}
	return cmp.Or(b.checkState(sourceQueue), b.checkDestination(sourceQueue), b.checkOptions())
}

// checkState returns a usage error if the action b.Do cannot apply to the messages of sourceQueue in b.State. Two
// values stand for several states: Waiting is ready or delayed, and Live is anything but dead.
func (b *bulkRequest) checkState(sourceQueue string) error {
	valid := slices.Contains([]string{"ready", "delayed", "reserved", "dead", apitypes.Retrying, apitypes.Waiting}, b.State)
	if b.State == apitypes.Live {
		// Live is valid only for a deletion, or for setting group limits without moving the messages.
		valid = b.Do == "delete" || (b.onlySetsGroupLimit() && b.To == sourceQueue)
	}

	switch {
	case !valid:
		return cli.UsageError("%s: unknown state %q; use ready, delayed, reserved or dead", b.Do, b.State)
	case b.State == apitypes.Waiting && b.Do != "delete":
		return cli.UsageError("%s: only a deletion can select ready and delayed messages together: use -state delayed or -state ready", b.Do)
	case b.State == "reserved" && b.Do != "release":
		return cli.UsageError("a worker has these messages: release them first, with %s", commandLine("redrive", sourceQueue, "-state", "reserved"))
	}
	return nil
}

func (b *bulkRequest) checkDestination(sourceQueue string) error {
	to := cmp.Or(b.To, sourceQueue)
	nameErr := settings.Scope{Name: b.To}.Check()

	switch {
	case b.Do == "delete" && b.To != "":
		return cli.UsageError("-delete and -to cannot be combined: omit one of them")
	case b.To != "" && nameErr != nil:
		return cli.UsageError("the destination %q is invalid: %w", b.To, nameErr)
	case b.GroupLimit != nil && to == sourceQueue && b.State != apitypes.Live && b.State != "dead":
		return cli.UsageError("within a queue, -group-limit applies to ready, delayed and reserved messages together: omit -state")
	case b.State == "ready" && b.Do != "delete" && to == sourceQueue:
		return cli.UsageError("these messages are already ready in %s: the destination must be another queue", cli.Quoted(sourceQueue))
	}
	return nil
}

func (b *bulkRequest) checkOptions() error {
	switch {
	case b.IDs != nil && (b.Filter.Error != nil || b.Filter.Text != ""):
		return cli.UsageError("-id cannot be combined with -error or -filter: omit one of them")
	case b.Rate != 0 && (b.Rate < 0.001 || b.Rate > 1e6):
		return cli.UsageError("-rate must be 0.001 to 1000000 messages a second")
	}
	return nil
}

// checkServer returns an error if this server would count the messages of request, but then refuse to change them. A check
// passes if the server does not give the facts for it.
func (c *bulkCommand) checkServer(ctx context.Context, request *bulkRequest) error {
	return cli.WithCode(cli.ExitNotDone, cmp.Or(c.checkRole(ctx), c.checkPermission(ctx, request), c.checkFormat(ctx, request)))
}

func (c *bulkCommand) checkRole(ctx context.Context) error {
	var status struct{ Role string }
	err := c.server.Send(ctx, http.MethodGet, replication.StatusPath, nil, &status)
	if err == nil && status.Role == "slave" {
		return fmt.Errorf("%s is a slave, which is read-only: run the command on its master", c.server.Admin)
	}
	return nil
}

// checkPermission returns an error if the user may not manage the source or destination queue. It is only an early
// check of what the server enforces anyway, so it returns nil if it cannot find out the user's permissions.
func (c *bulkCommand) checkPermission(ctx context.Context, request *bulkRequest) error {
	var me struct{ User, Rights string }
	if err := c.server.Send(ctx, http.MethodGet, "/api/v1/me", nil, &me); err != nil {
		return nil
	}
	rights, err := access.Parse(me.Rights)
	if err != nil {
		return nil
	}

	for _, queue := range []string{c.queue, request.To} {
		if queue != "" && !rights.May(access.Manage, queue) {
			return fmt.Errorf("user %s needs the permission manage on %s, but has only: %s", cli.Quoted(me.User), cli.Quoted(queue), cli.Printable(me.Rights))
		}
	}
	return nil
}

func (c *bulkCommand) checkFormat(ctx context.Context, request *bulkRequest) error {
	if request.GroupLimit == nil {
		return nil
	}
	return checkGroupFormat(ctx, c.server, "-group-limit")
}
