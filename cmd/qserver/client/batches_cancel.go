package client

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/internal/apitypes"
)

// cancel cancels a batch, and waits until only running members are left.
func (r batchesRun) cancel(ctx context.Context, queue, name string, yes bool) error {
	uri := batchPath(queue, name, "/cancel")
	if !yes {
		batch, err := r.fetch(ctx, queue, name)
		if err != nil {
			return err
		}
		if err := batchTable(batch).Write(cli.NewScreen(r.stderr, nil /* environ */)); err != nil {
			return err
		}

		question := fmt.Sprintf("cancel the batch %s, and remove its %d pending members, even if they are running",
			cli.Quoted(batch.Batch), batch.Pending)
		if err := cli.Confirm(question, os.Stdin, r.stderr); err != nil {
			return err
		}
		uri = withQuery(uri, url.Values{"id": {fmt.Sprint(batch.ID)}})
	}

	var canceled apitypes.BatchCancellation
	if err := r.server.Send(ctx, http.MethodPost, uri, nil, &canceled); err != nil {
		return err
	}

	fetch := func() (apitypes.Batch, error) { return r.fetchOwn(ctx, queue, name) }
	stopping, err := awaitRemoval(ctx, canceled, fetch, cli.NewProgress(r.stderr))
	if err != nil {
		return fmt.Errorf("the batch is canceled, but its members may not all be removed yet: %w", err)
	}

	if r.asJSON {
		return json.NewEncoder(r.screen).Encode(canceled)
	}

	if stopping > 0 {
		_, err = fmt.Fprintf(r.screen, "batch %s canceled; its callback waits for %s to stop\n",
			cli.Quoted(queue+":"+name), countOf(stopping, "running member"))
		return err
	}

	verb := "are"
	if canceled.Pending == 1 {
		verb = "is"
	}
	_, err = fmt.Fprintf(r.screen, "batch %s canceled; its %s %s removed\n",
		cli.Quoted(queue+":"+name), countOf(canceled.Pending, "pending member"), verb)
	return err
}

// awaitRemoval polls a canceled batch until its waiting members are gone, or the server cannot remove them. It returns
// how many still run, which may include the caller. It tolerates an unavailable server for outageLimit.
func awaitRemoval(
	ctx context.Context, canceled apitypes.BatchCancellation, fetch func() (apitypes.Batch, error), progress *cli.Progress,
) (stopping int64, err error) {
	const maxPause = 500 * time.Millisecond
	left, lastResponse := canceled.Pending, time.Now()

	for pause := 10 * time.Millisecond; ; pause = min(2*pause, maxPause) {
		batch, err := fetch()
		note := ""
		switch {
		case refusedWith(err, http.StatusNotFound), err == nil && batch.ID != canceled.ID:
			return 0, nil
		case err == nil && batch.Pending == batch.Stopping:
			return batch.Stopping, nil
		case err == nil && batch.Refusal != "":
			return 0, cli.WithCode(cli.ExitNotDone, fmt.Errorf("%s; the server keeps trying", cli.Printable(batch.Refusal)))
		case err == nil:
			left, lastResponse = batch.Pending, time.Now()
		case !isOutage(err) || time.Since(lastResponse) >= outageLimit:
			return 0, err
		default:
			note = " (waiting for the server)"
		}

		done := max(0, canceled.Pending-left)
		progress.Report(fmt.Sprintf("cancel: %d of %d%s", done, canceled.Pending, note), done, canceled.Pending)

		select {
		case <-ctx.Done():
			return 0, ctx.Err()
		case <-time.After(pause):
		}
	}
}
