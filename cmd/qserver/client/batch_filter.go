package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
)

func (b *bulkRequest) registerBatchFlag(flags *cli.Flags) {
	flags.Func("batch", "BATCH", "",
		"only members of this batch: QUEUE:NAME while it is unfinished, or its ID", func(text string) error {
			b.Filter.Batch = &text

			// A name without its queue could be mistaken for an ID.
			id, _ := strconv.ParseUint(text, 10, 64)
			if id == 0 && !strings.Contains(text, ":") {
				return errors.New("expected QUEUE:NAME or the ID of a batch, as qserver batches lists them")
			}
			return nil
		})
}

// storedBatch returns the server's reference for a batch that the user has typed. Only one with a queue gets the prefix.
func storedBatch(server *remote.Server, typed string) (string, error) {
	if !strings.Contains(typed, ":") {
		return typed, nil
	}
	return server.StoredName(typed)
}

// resolveBatchFilter replaces the reference of -batch with the batch's ID, and says so on notes. All requests of the
// command then select the same batch, even if it finishes or its name is reused.
func (b *bulkRequest) resolveBatchFilter(
	ctx context.Context, server *remote.Server, queue string, notes io.Writer,
) error {
	if b.Filter.Batch == nil {
		return nil
	}

	reference, err := storedBatch(server, *b.Filter.Batch)
	if err != nil {
		return err
	}

	var list apitypes.MessageList
	query := url.Values{"batch": {reference}, "limit": {"1"}, "state": {"reserved"}} // the cheapest state
	uri := withQuery(queuePath(queue, "messages"), query)
	if err := server.Send(ctx, http.MethodGet, uri, nil, &list); err != nil {
		return err
	}

	if list.Batch != *b.Filter.Batch {
		fmt.Fprintf(notes, "%s is batch %s\n", cli.Quoted(*b.Filter.Batch), cli.Printable(list.Batch))
	}
	b.Filter.Batch = &list.Batch
	return nil
}
