package maintenance

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
)

// This file has the parts of qserver ulog -put that need the HTTP API, because the memcached protocol can neither store
// a dead letter nor delete a job by its ID.

// errNeedsAdmin refuses a replay in which buried or canceled jobs would run.
var errNeedsAdmin = cli.UsageError("ulog -put: the file has dead letters or canceled jobs, which need the new master's " +
	"HTTP port to keep their state: add -admin HOST:PORT; nothing was enqueued")

// queueURI returns the URI of an endpoint of the named queue, in the form that suits any name.
func queueURI(name, endpoint string) string {
	return "/api/v1/queue/" + endpoint + "?name=" + url.QueryEscape(name)
}

// putDead stores msg as a dead letter. run tells this replay from those that it is meant to repeat.
func putDead(ctx context.Context, server *remote.Server, msg *leftover, run string) error {
	request := CopyRequest(msg.body, msg.op.Flags, msg.op.Pri, msg.op.More)
	request.Dedup = fmt.Sprintf("ulog-%x-%x%s", msg.op.ID, msg.op.Enqueued, run)
	request.Imported.Dead = msg.death
	return server.Send(ctx, http.MethodPost, queueURI(msg.queue, "messages"), request, new(apitypes.Enqueued))
}

// deleteCanceled deletes the waiting jobs with these IDs, by queue, and returns how many the server still had.
func deleteCanceled(ctx context.Context, server *remote.Server, canceled map[string][]uint64) (deleted int64, err error) {
	const idsPerRequest = 1000
	for _, name := range slices.Sorted(maps.Keys(canceled)) {
		for ids := range slices.Chunk(canceled[name], idsPerRequest) {
			count, err := deleteWaiting(ctx, server, name, ids)
			deleted += count
			if err != nil {
				return deleted, fmt.Errorf("ulog -put: delete the canceled jobs of %s: %w; nothing was enqueued",
					cli.Quoted(name), err)
			}
		}
	}
	return deleted, nil
}

// deleteWaiting runs the bulk action that deletes some jobs of one queue, and waits for its end.
func deleteWaiting(ctx context.Context, server *remote.Server, name string, ids []uint64) (int64, error) {
	var action apitypes.Action
	request := apitypes.ActionRequest{Do: "delete", State: apitypes.Live, IDs: ids, Reason: "canceled on the former master"}
	err := server.Send(ctx, http.MethodPost, queueURI(name, "actions"), request, &action)
	if remote.RefusedAs(err, apitypes.CodeNotFound) {
		return 0, nil // the server has no such queue
	}

	for err == nil && !action.Ended {
		time.Sleep(20 * time.Millisecond)
		err = server.Send(ctx, http.MethodGet, "/api/v1/actions/"+action.ID, nil, &action)
	}

	switch {
	case err != nil:
		return action.Done, err
	case action.Error != "":
		return action.Done, cli.WithCode(cli.ExitNotDone, errors.New(cli.Printable(action.Error)))
	case action.Failed > 0:
		return action.Done, cli.WithCode(cli.ExitNotDone, fmt.Errorf("%d could not be deleted", action.Failed))
	}
	return action.Done, nil
}
