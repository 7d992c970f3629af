package client

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
	"qserver/internal/shell"
	"qserver/internal/value"
)

// Hints say what a result leaves out. They go to standard error, so that scripts read only the result.

// commandLine returns a qserver command line, quoted so that it is safe to paste into a shell.
func commandLine(subcommand, operand string, flags ...string) string {
	words := append([]string{operand}, flags...)
	if strings.HasPrefix(value.PlainDashes(operand), "-") || strings.Contains(operand, ",") {
		// The operand would be taken for a flag or a list, so move it to the end, after "--".
		words = append(words[1:], "--", operand)
	}

	for i, word := range words {
		words[i] = shell.Quote(word)
	}
	return "qserver " + subcommand + " " + strings.Join(words, " ")
}

// limitRows returns the first limit rows, or all if limit is 0, and prints a hint if it omits any.
func limitRows[T any](rows []T, limit int, stderr io.Writer) []T {
	shown := firstRows(rows, limit)
	if len(shown) < len(rows) {
		fmt.Fprintf(stderr, "showing %d of %d rows; -n 0 lists all\n", len(shown), len(rows))
	}
	return shown
}

// unreadText says how many bodies a search of one state could not read.
func unreadText(unread int64, state string) string {
	return fmt.Sprintf("unread bodies: %d; these %s messages were left out, but may contain the text (docs/erasure.md)",
		unread, state)
}

// hintWiderSearch suggests how to widen a search that found nothing. It prints nothing without -search.
func (b *bulkRequest) hintWiderSearch(stderr io.Writer) {
	if b.Filter.Search == nil {
		return
	}

	var ways []string
	if text := *b.Filter.Search; !b.Filter.IgnoreCase && strings.ToLower(text) != strings.ToUpper(text) {
		ways = append(ways, "-ignore-case")
	}
	if b.State == "all" {
		ways = append(ways, "history -search")
	} else {
		ways = append(ways, "peek -state all")
	}
	fmt.Fprintf(stderr, "-search matches whole words; try %s or peek -filter\n", strings.Join(ways, ", "))
}

// hintRemainingMatches says where the text may remain after a delete by -search, which may be meant to erase a
// person's data. A failed count is only printed, because the delete has succeeded.
func (c *bulkCommand) hintRemainingMatches(ctx context.Context, request *bulkRequest, deleted int64) {
	for _, state := range []string{apitypes.Waiting, "reserved", "dead"} {
		c.hintMatchesInState(ctx, request, state)
	}
	request.hintRecurringMatches(ctx, c.server, c.stderr)
	request.hintCallbackMatches(ctx, c.server, c.stderr)

	if deleted > 0 {
		fmt.Fprintln(c.commentary(), "the text may remain in other queues, in logs and on disk; see docs/erasure.md")
	}
}

// hintMatchesInState repeats the search of request in one state, and says how many messages match or are unreadable.
func (c *bulkCommand) hintMatchesInState(ctx context.Context, request *bulkRequest, state string) {
	selection := bulkRequest{State: state}
	selection.Filter.Search = request.Filter.Search
	selection.Filter.IgnoreCase = request.Filter.IgnoreCase

	remaining, err := requestCount(ctx, c.server, c.queue, selection.query(), c.commentary())
	if err != nil {
		fmt.Fprintf(c.stderr, "cannot count the %s messages that still match: %s\n", state, cli.Printable(err.Error()))
		return
	}

	if remaining.Count > 0 {
		matches := selection.describeCount(c.queue, remaining.Count)
		fmt.Fprintf(c.stderr, "the text remains in %s: %s\n", matches, request.peekCommandLine(c.server.TypedName(c.queue)))
	}

	var alreadyShown int64
	if state == request.State {
		alreadyShown = c.shownUnread
	}
	if remaining.Unread != nil && *remaining.Unread > alreadyShown {
		unread := selection.describeCount(c.queue, *remaining.Unread)
		fmt.Fprintf(c.stderr, "the text may remain in %s, which the search could not read\n", unread)
	}
}

// peekCommandLine returns the command that lists the matches of -search in every state of queue.
func (b *bulkRequest) peekCommandLine(queue string) string {
	flags := []string{"-state", "all", "-search", *b.Filter.Search}
	if b.Filter.IgnoreCase {
		flags = append(flags, "-ignore-case")
	}
	return commandLine("peek", queue, flags...)
}

// hintRecurringMatches names the recurring jobs, of any queue, that would enqueue the text of -search again.
func (b *bulkRequest) hintRecurringMatches(ctx context.Context, server *remote.Server, stderr io.Writer) {
	recurringJobs, err := fetchList[apitypes.RecurringJob](ctx, server, cronPath, "schedules")
	if err != nil {
		fmt.Fprintf(stderr, "cannot search the recurring jobs: %s\n", cli.Printable(err.Error()))
		return
	}

	search := b.search()
	for _, recurring := range recurringJobs {
		body := recurring.Base64 // already decoded by encoding/json
		if len(body) == 0 {
			body = []byte(recurring.Body)
		}

		result := search.Check(body, recurring.Flags)
		if result.Matched {
			removal := commandLine("cron remove", server.TypedName(recurring.Name))
			if !server.Covers(recurring.Name) { // it was not added through this URL
				removal = commandLine("cron remove", recurring.Name, "-admin", server.Admin)
			}
			fmt.Fprintf(stderr, "the text remains in the recurring job %s: %s\n", cli.Quoted(recurring.Name), removal)
		} else if result.Unread {
			fmt.Fprintf(stderr, "the text may remain in the recurring job %s, which the search could not read\n",
				cli.Quoted(recurring.Name))
		}
	}
}

// hintCallbackMatches names the batches, of any queue, whose callbacks would enqueue the text of -search again.
func (b *bulkRequest) hintCallbackMatches(ctx context.Context, server *remote.Server, stderr io.Writer) {
	search := b.search()
	err := server.Pages(ctx, batchesPath+"?callbacks=true", "batches", func(rows []json.RawMessage) error {
		page, err := remote.Decode[apitypes.Batch](rows)
		for _, batch := range page {
			if batch.Callback == nil {
				continue // the user may not see its queue
			}

			result := search.Check(batch.Callback.Base64, batch.Callback.Flags)
			if result.Matched {
				fmt.Fprintf(stderr, "the text remains in the callback of batch %s: qserver batches -delete -- %s %s\n",
					cli.Quoted(batch.Batch), shell.Quote(server.TypedName(batch.Queue)), shell.Quote(batch.Name))
			} else if result.Unread {
				fmt.Fprintf(stderr, "the text may remain in the callback of batch %s, which the search could not read\n",
					cli.Quoted(batch.Batch))
			}
		}
		return err
	})

	if err != nil {
		fmt.Fprintf(stderr, "cannot search the callbacks of batches: %s\n", cli.Printable(err.Error()))
	}
}
