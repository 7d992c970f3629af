package client

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
	"qserver/internal/value"
	"qserver/storage/settings"
)

// nameFlag returns a flag parser for a message group or a job key. It rejects an empty value, which may be a script's
// unset variable.
func nameFlag(to **string) func(string) error {
	return func(text string) error {
		*to = &text
		return value.CheckName([]byte(text))
	}
}

// groupLimitFlag returns a flag parser that stores a group limit in *to as a JSON string.
func groupLimitFlag(to *json.RawMessage) func(string) error {
	return func(text string) error {
		limit, err := settings.ParseGroupLimit(text)
		*to = fmt.Appendf(nil, "%q", limit)
		return err
	}
}

// writeMessageGroups prints a blank line and a table of a queue's message groups, or nothing if there are none.
func writeMessageGroups(screen cli.Screen, rows []json.RawMessage) error {
	groups, err := remote.Decode[apitypes.MessageGroup](rows)
	if err != nil {
		return err
	}
	if len(groups) == 0 {
		return nil
	}

	fmt.Fprintln(screen)
	table := cli.NewTable(">ready", ">reserved", "limit", "group", "~state")
	for _, group := range groups {
		ready := lowerBoundText(group.Ready, group.Partial)
		limit := cli.Printable(group.GroupLimit)
		table.Row(ready, fmt.Sprint(group.Reserved), limit, cli.Quoted(group.Group), groupStateText(&group))
	}
	return table.Write(screen)
}

// groupStateText says why a message group delivers nothing, or returns "" if nothing blocks it.
func groupStateText(group *apitypes.MessageGroup) string {
	if retry := group.HeldBy; retry != nil {
		errorLine, _, _ := strings.Cut(strings.TrimSpace(retry.Error), "\n")
		due := retry.Due.Local().Format(time.DateTime)
		text := fmt.Sprintf("held by %d until %s: %s", retry.ID, due, cli.Printable(errorLine))
		return strings.TrimSuffix(text, ": ") // in case the retry has no error
	}

	if group.Full {
		return "at its limit"
	}
	if group.Resting {
		return "resting"
	}
	return ""
}

// warnOfDelayed warns that a group's delayed messages stay in the queue if b moves all of its ready messages. It does
// nothing for other actions.
func (b *bulkRequest) warnOfDelayed(ctx context.Context, server *remote.Server, queue string, stderr io.Writer) error {
	movesReady := b.Do == "move" && b.State == "ready"
	hasOtherFilter := b.Filter.Text != "" || b.IDs != nil || b.hasJobFilter() || b.Filter.Batch != nil
	selectsWholeGroup := b.Filter.Group != nil && !hasOtherFilter
	if !movesReady || !selectsWholeGroup {
		return nil
	}

	delayed := bulkRequest{State: "delayed"}
	delayed.Filter.Group = b.Filter.Group
	staying, err := requestCount(ctx, server, queue, delayed.query(), stderr)
	if staying.Count > 0 {
		fmt.Fprintf(stderr,
			"%s will stay, including any retry that holds the group; use -state delayed to move those\n",
			delayed.describeCount(queue, staying.Count))
	}
	return err
}
