package client

import (
	"context"
	"fmt"
	"io"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
	"qserver/internal/shell"
)

// Hints say what a result leaves out. They go to standard error, so that scripts read only the result.

// commandLine returns a qserver command line, quoted so that it is safe to paste into a shell.
func commandLine(subcommand, operand string, flags ...string) string {
	words := append([]string{operand}, flags...)
	if strings.HasPrefix(operand, "-") {
		// The operand would be taken for a flag, so move it to the end, after "--".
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

// unsearchable names what -search may miss in a stored job.
const unsearchable = "masked arguments and unreadable bodies, such as encrypted or compressed ones (docs/job-classes.md)"

// unreadText says how many bodies a search of one state could not read. unread is nil if the server does not tell.
func unreadText(unread *int64, state string) string {
	switch {
	case unread == nil:
		return fmt.Sprintf("unread bodies: unknown, because this server is too old to count them; "+
			"other %s messages may contain the text", state)
	case *unread == 0:
		return "unread bodies: 0"
	}

	return fmt.Sprintf("unread bodies: %d; these %s messages were left out, but may contain the text (docs/erasure.md)",
		*unread, state)
}

// hintWiderSearch suggests how to widen a search that found nothing. It prints nothing without -search.
func (b *bulkRequest) hintWiderSearch(stderr io.Writer) {
	if b.Filter.Search == nil {
		return
	}

	fmt.Fprintln(stderr, "-search misses text in", unsearchable)
	fmt.Fprintln(stderr, "-search matches whole words; to widen the search:")
	if !b.Filter.IgnoreCase {
		fmt.Fprintln(stderr, "  add -ignore-case")
	}
	if b.State != "all" {
		fmt.Fprintln(stderr, "  use qserver peek -state all for jobs in other states")
	}
	fmt.Fprintln(stderr, "  use qserver peek -filter for part of a word, or for text in an error or trace")
	fmt.Fprintln(stderr, "  use qserver history -search for jobs that have ended")
}

// hintRemainingMatches says where the text may remain after a delete by -search, which may be meant to erase a
// person's data. b.Filter.Search must not be nil. A failed count is only printed, because the delete has succeeded.
func (b *bulkRequest) hintRemainingMatches(ctx context.Context, server *remote.Server, queue string, stderr io.Writer) {
	for _, state := range []string{apitypes.Waiting, "reserved", "dead"} {
		b.hintMatchesInState(ctx, server, queue, state, stderr)
	}
	b.hintRecurringMatches(ctx, server, stderr)

	fmt.Fprintln(stderr, "the text may remain in other queues, the job log (qserver history), "+
		"handled failures (qserver failures -full)\n"+
		"and unused disk space; to erase it, see docs/erasure.md")
	fmt.Fprintln(stderr, "it may also remain in", unsearchable)
	fmt.Fprintln(stderr, "a handled failure stays listed for up to a week after the last similar one; "+
		"only then can qserver defrag erase it")
}

// hintMatchesInState repeats the search in one state of queue, and says how many messages match or are unreadable.
func (b *bulkRequest) hintMatchesInState(
	ctx context.Context, server *remote.Server, queue, state string, stderr io.Writer,
) {
	selection := bulkRequest{State: state}
	selection.Filter.Search = b.Filter.Search
	selection.Filter.IgnoreCase = b.Filter.IgnoreCase

	remaining, err := requestCount(ctx, server, queue, selection.query(), stderr)
	if err != nil {
		fmt.Fprintf(stderr, "cannot count the %s messages that still match: %s\n", state, cli.Printable(err.Error()))
		return
	}

	if remaining.Count > 0 {
		matches := selection.describeCount(queue, remaining.Count)
		fmt.Fprintf(stderr, "the text remains in %s: %s\n", matches, b.peekCommandLine(queue))
	}
	if remaining.Unread != nil && *remaining.Unread > 0 {
		unread := selection.describeCount(queue, *remaining.Unread)
		fmt.Fprintf(stderr, "the text may remain in %s, which the search could not read\n", unread)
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
	schedules, err := fetchList[apitypes.Schedule](ctx, server, cronPath, "schedules")
	if err != nil {
		fmt.Fprintf(stderr, "cannot search the recurring jobs: %s\n", cli.Printable(err.Error()))
		return
	}

	search := b.search()
	for _, schedule := range schedules {
		body := schedule.Base64 // already decoded by encoding/json
		if len(body) == 0 {
			body = []byte(schedule.Body)
		}

		result := search.Check(body, schedule.Flags)
		if result.Matched {
			fmt.Fprintf(stderr, "the text remains in the recurring job %s: %s\n",
				cli.Quoted(schedule.Name), commandLine("cron remove", schedule.Name))
		} else if result.Unread {
			fmt.Fprintf(stderr, "the text may remain in the recurring job %s, which the search could not read\n",
				cli.Quoted(schedule.Name))
		}
	}
}
