package client

import (
	"context"
	"fmt"
	"io"

	"qserver/cmd/qserver/cli"
	"qserver/internal/apitypes"
)

func purgeCommand() cli.Command {
	return cli.Command{
		Name:  "purge",
		Usage: "QUEUE [flags]",
		Short: "clear a queue",
		Help: `Deletes all ready, delayed and reserved messages in a queue. Shows a preview and asks for
confirmation first; messages that arrive after the question stay. To delete dead letters, use
qserver redrive QUEUE -delete.

  qserver purge mail
  qserver purge mail -group tenant42
  qserver purge mail -search ann@example.com -dry-run

With -class, -search, -group or -batch, only ready and delayed messages are deleted: running jobs
continue.

QUEUE is one existing queue, not a list or a pattern.
`,
		Run: purge,
	}
}

// purge implements qserver purge, which deletes all of a queue's messages except its dead letters. With a filter, it
// deletes only the ready and delayed messages that match.
func purge(ctx context.Context, args, environ []string, stdout, stderr io.Writer) error {
	flags, bulk := bulkFlags("purge", "print JSON, as in /api/v1", environ, stdout, stderr)
	var selected bulkRequest
	selected.registerJobFlags(flags)
	selected.registerBatchFlag(flags)
	selected.registerGroupFlag(flags)
	bulk.offer = newMoveOffer(flags)

	operands, err := bulk.parse(flags, args, "QUEUE")
	if err != nil {
		return err
	}

	bulk.queue = operands[0]
	if selected.Filter.Group != nil || selected.Filter.Batch != nil || selected.hasJobFilter() {
		return bulk.purgeSelected(ctx, selected)
	}
	return bulk.run(ctx, &bulkRequest{Do: "purge"})
}

// purgeSelected deletes the ready and delayed messages that match a filter.
func (c *bulkCommand) purgeSelected(ctx context.Context, selected bulkRequest) error {
	request := bulkRequest{Do: "delete", State: apitypes.Waiting, Filter: selected.Filter}
	if err := c.run(ctx, &request); err != nil {
		return err
	}

	// Report what the purge has left. For a search, run has already done so.
	if !c.dryRun && selected.Filter.Search == nil {
		c.hintUnpurged(ctx, request)
	}
	return nil
}

// hintUnpurged prints how many live messages still match after a purge, if any do.
func (c *bulkCommand) hintUnpurged(ctx context.Context, selected bulkRequest) {
	noun := "group"
	if selected.hasJobFilter() || selected.Filter.Batch != nil {
		noun = "selection"
	}

	live := bulkRequest{State: apitypes.Live, Filter: selected.Filter}
	left, err := requestCount(ctx, c.server, c.queue, live.query(), c.commentary())
	if err != nil {
		return // the purge has succeeded even if this count fails
	}

	if left.Count > 0 {
		fmt.Fprintf(c.stderr, "the %s still has %d %s: running, just retried or newly enqueued\n",
			noun, left.Count, cli.Plural(int(left.Count), "message"))
	}
}
