package client

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"qserver/access"
	"qserver/cmd/qserver/cli"
	"qserver/internal/apitypes"
	"qserver/replication"
	"qserver/storage/settings"
)

// check returns a usage error for an action that any server would refuse, so that no preview offers it.
// TestDryRunAgreesWithTheAction compares it with the server's rules. prefix is what QSERVER_URL adds to a typed name.
func (b *bulkRequest) check(sourceQueue, prefix string) error {
	if b.Do == "purge" {
		return nil
	}

	if err := b.checkState(sourceQueue, prefix); err != nil {
		return err
	}
	if err := b.checkDestination(sourceQueue); err != nil {
		return err
	}
	return b.checkOptions()
}

// checkIDCount returns a usage error if b has more IDs than fit into the request that starts an action.
func (b *bulkRequest) checkIDCount() error {
	const maxRequestBytes = 64 << 10 // the server's limit
	const alwaysFit = 3000           // even if each has 20 digits

	body, err := json.Marshal(b)
	if len(b.IDs) > alwaysFit && len(body) > maxRequestBytes {
		return cli.UsageError("%d IDs are too many for one action: pass at most %d at a time", len(b.IDs), alwaysFit)
	}
	return err
}

// checkState returns a usage error if the action b.Do cannot apply to the messages of sourceQueue in b.State. Two
// values stand for several states: Waiting is ready or delayed, and Live is anything but dead.
func (b *bulkRequest) checkState(sourceQueue, prefix string) error {
	knownStates := []string{"ready", "delayed", "reserved", "dead", apitypes.Retrying, apitypes.Waiting}
	valid := slices.Contains(knownStates, b.State)
	if b.State == apitypes.Live {
		// Live is valid only for a deletion, or for setting group limits without moving the messages.
		setsLimitInPlace := b.onlySetsGroupLimit() && b.To == sourceQueue
		valid = b.Do == "delete" || setsLimitInPlace
	}

	switch {
	case !valid:
		return cli.UsageError("%s: unknown state %q; use ready, delayed, reserved or dead", b.Do, b.State)
	case b.State == apitypes.Waiting && b.Do != "delete":
		return cli.UsageError("%s: only a deletion can select ready and delayed messages together: "+
			"use -state delayed or -state ready", b.Do)
	case b.State == "reserved" && b.Do != "release":
		releaseCommand := commandLine("redrive", strings.TrimPrefix(sourceQueue, prefix), "-state", "reserved")
		return cli.UsageError("a worker has these messages: release them first, with %s", releaseCommand)
	}
	return nil
}

// checkDestination returns a usage error if the destination queue b.To is invalid, or makes no sense for the action.
// An empty b.To means sourceQueue.
func (b *bulkRequest) checkDestination(sourceQueue string) error {
	if b.To != "" {
		if b.Do == "delete" {
			return cli.UsageError("-delete and -to cannot be combined: omit one of them")
		}

		destination := settings.Scope{Name: b.To}
		if err := destination.Check(); err != nil {
			return cli.UsageError("the destination %q is invalid: %w", b.To, err)
		}
		if b.To != sourceQueue {
			return nil
		}
	}

	// The remaining rules apply to actions within one queue.
	onlySomeLiveStates := b.State != apitypes.Live && b.State != "dead"
	if b.GroupLimit != nil && onlySomeLiveStates {
		return cli.UsageError("within a queue, -group-limit applies to ready, delayed and reserved messages " +
			"together: omit -state")
	}
	if b.State == "ready" && b.Do != "delete" {
		return cli.UsageError("these messages are already ready in %s: the destination must be another queue",
			cli.Quoted(sourceQueue))
	}
	return nil
}

// checkOptions returns a usage error if -id is combined with a filter, or if -rate is out of range.
func (b *bulkRequest) checkOptions() error {
	hasFilter := b.Filter.Error != nil || b.Filter.Text != ""
	if b.IDs != nil && hasFilter {
		return cli.UsageError("-id cannot be combined with -error or -filter: omit one of them")
	}

	if b.IDs != nil && b.Filter.Batch != nil {
		return cli.UsageError("-id cannot be combined with -batch: omit one of them")
	}

	rateOutOfRange := b.Rate < 0.001 || b.Rate > 1e6
	if b.Rate != 0 && rateOutOfRange { // 0 means unlimited
		return cli.UsageError("-rate must be 0.001 to 1000000 messages a second")
	}
	return nil
}

// checkServer returns an error if this server would count the messages of request, but then refuse to change them. A
// check passes if the server does not give the facts for it.
func (c *bulkCommand) checkServer(ctx context.Context, request *bulkRequest) error {
	roleErr := c.checkRole(ctx)
	permissionErr := c.checkPermission(ctx, request)

	firstErr := cmp.Or(roleErr, permissionErr)
	return cli.WithCode(cli.ExitNotDone, firstErr)
}

// checkRole returns an error if the server is a slave, and therefore read-only.
func (c *bulkCommand) checkRole(ctx context.Context) error {
	var status struct {
		Role string `json:"role"`
	}
	if err := c.server.Send(ctx, http.MethodGet, replication.StatusPath, nil, &status); err != nil {
		return nil // the role is unknown; a slave will refuse the action anyway
	}

	if status.Role == "slave" {
		return fmt.Errorf("%s is a slave, which is read-only: run the command on its master", c.server.Admin)
	}
	return nil
}

// checkPermission returns an error if the user may not maintain the source or destination queue. It is only an early
// check of what the server enforces anyway, so it returns nil if it cannot find out the user's permissions.
func (c *bulkCommand) checkPermission(ctx context.Context, request *bulkRequest) error {
	var me struct {
		User        string `json:"user"`
		Permissions string `json:"rights"`
	}
	if err := c.server.Send(ctx, http.MethodGet, "/api/v1/me", nil, &me); err != nil {
		return nil
	}

	permissions, err := access.Parse(me.Permissions)
	if err != nil {
		return nil
	}

	for _, queue := range []string{c.queue, request.To} {
		if queue != "" && !permissions.May(access.Maintain, queue) {
			return fmt.Errorf("user %s needs the permission maintain on %s, but has only: %s",
				cli.Quoted(me.User), cli.Quoted(queue), cli.Printable(me.Permissions))
		}
	}
	return nil
}
