package client

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
)

// actionPreview is what a bulk action would change.
type actionPreview struct {
	apitypes.Count
	server string
	queue  string
	action *bulkRequest

	newDestination bool // action.To does not exist
}

// preview finds out what a bulk action would affect, without changing anything: the number of selected messages,
// samples of them, and whether the destination queue is new. It fails if the request is not valid.
func (c *bulkCommand) preview(ctx context.Context, request *bulkRequest) (*actionPreview, error) {
	if err := request.check(c.queue, c.server.Prefix()); err != nil {
		return nil, err
	}

	var err error
	preview := &actionPreview{queue: c.queue, action: request}
	if request.Do == "purge" {
		preview.Count, err = c.countPurge(ctx, request)
	} else {
		preview.Count, err = c.countSelected(ctx, request)
	}
	if err != nil {
		return nil, err
	}

	node := c.server.CurrentNode()
	preview.server = node.Address + node.Prefix

	if !c.showsSamples() { // keep the jobs' contents out of a script's log
		preview.Samples = nil
		preview.Fields = nil
	}
	if request.To != "" {
		preview.newDestination = c.queueMissing(ctx, request.To)
	}
	return preview, nil
}

// queueMissing reports whether the server says that it has no such queue.
func (c *bulkCommand) queueMissing(ctx context.Context, name string) bool {
	err := c.server.Send(ctx, http.MethodGet, queuePath(name, ""), nil, new(apitypes.Queue))
	refused, ok := errors.AsType[*remote.RefusedError](err)
	return ok && refused.Status == http.StatusNotFound
}

// countSelected asks the server to count and preview the messages that request selects.
func (c *bulkCommand) countSelected(ctx context.Context, request *bulkRequest) (apitypes.Count, error) {
	query := request.query()
	query.Set("state", request.selectedState())
	query.Set("preview", "true")

	makesReady := request.Do == "redrive" || request.Do == "move"
	if makesReady && request.selectedState() == "dead" {
		query.Set("redrive", "true")
	}
	if !c.skipsConfirmation() {
		query.Set("classes", "true") // the confirmation prompt lists the job classes
	}
	if c.needsSelection(request) {
		query.Set("select", "true")
	}

	parts := splitByIDs(query)
	if len(parts) == 1 {
		return requestCount(ctx, c.server, c.queue, query, c.commentary())
	}

	var total apitypes.Count
	for _, part := range parts {
		part.Del("select") // a token would cover only this part, and the IDs limit the action anyway
		count, err := requestCount(ctx, c.server, c.queue, part, c.commentary())
		if err != nil {
			return total, err
		}
		addCount(&total, count)
	}
	return total, nil
}

// needsSelection reports whether the server must remember the previewed messages, so that the action can be limited to
// them. This is requested only when needed, because it can displace another user's preview.
func (c *bulkCommand) needsSelection(request *bulkRequest) bool {
	if c.skipsConfirmation() {
		// IDs already limit the action, and an unconfirmed purge must also delete messages that arrive meanwhile.
		return request.IDs == nil && request.Do != "purge"
	}
	return !c.dryRun
}

// countPurge counts the messages that a purge would delete. If samples are to be shown, it requests a preview.
// Otherwise, or if the server refuses one, it uses the queue's counters.
func (c *bulkCommand) countPurge(ctx context.Context, request *bulkRequest) (count apitypes.Count, err error) {
	if c.showsSamples() {
		count, err = c.countSelected(ctx, request)
		if _, refused := errors.AsType[*remote.RefusedError](err); !refused {
			return count, err
		}
	}

	var counters apitypes.Queue
	err = c.server.Send(ctx, http.MethodGet, queuePath(c.queue, ""), nil, &counters)
	count.Count = counters.Items
	count.States = map[string]int64{"ready": counters.Ready, "delayed": counters.Delayed, "reserved": counters.Reserved}
	return count, err
}

// describeAction describes the action, as in "delete 312 dead messages in mail".
func (p *actionPreview) describeAction() string {
	request := p.action
	count := p.Count.Count
	description := request.Do + " " + request.describeSelection(p.queue, count)

	switch {
	case request.Do == "purge":
		noun := cli.Plural(int(count), "message")
		description = fmt.Sprintf("remove %d %s from %s: %s", count, noun, cli.Quoted(p.queue), p.stateCountsText())
	case request.onlySetsGroupLimit():
		description = "set " + request.groupLimitText() + " on up to " + request.describeSelection(p.queue, count)
	case request.To != "":
		description += " to " + request.destinationText()
	}

	return withClasses(description, p.Breakdown)
}

// stateCountsText lists the number of selected messages in each state, as in "1 ready, 5 delayed".
func (p *actionPreview) stateCountsText() string {
	var parts []string
	for _, state := range []string{"ready", "delayed", "reserved", "dead"} {
		if count, selected := p.States[state]; selected {
			parts = append(parts, fmt.Sprint(count, " ", state))
		}
	}
	return strings.Join(parts, ", ")
}

// text formats the preview for a terminal of this width, or without a limit for 0: the counts, a table of sample
// messages, and any warnings. A search without a match has only the warnings.
func (p *actionPreview) text(width int) string {
	var out strings.Builder
	screen := cli.Screen{Writer: &out, Width: width}
	line := func(format string, args ...any) { fmt.Fprintln(&out, fold(fmt.Sprintf(format, args...), width)) }

	searches := p.action.Filter.Search != nil
	if p.Count.Count > 0 || !searches {
		line("selected in %s on %s: %s", cli.Quoted(p.queue), p.server, p.stateCountsText())
	}

	if len(p.Samples) > 0 {
		sampleTable(p.Samples, width).Write(screen)
		if more := p.Count.Count - int64(len(p.Samples)); more > 0 {
			line("and %d more", more)
		}
	}
	writeFieldCounts(screen, p.Fields)

	if p.Unread != nil && *p.Unread > 0 {
		line("%s", unreadText(*p.Unread, p.action.State))
	}
	if p.Expired > 0 {
		line("skipping the queue's %d expired %s; to select only those, add -error expired",
			p.Expired, cli.Plural(int(p.Expired), "message"))
	}
	if p.newDestination {
		line("the destination %s does not exist yet", cli.Quoted(p.action.To))
	}
	return out.String()
}

// terminalWidth returns the number of columns of w, or 0 if it is not a terminal.
func terminalWidth(w io.Writer) int { return cli.NewScreen(w, nil).Width }

// fold breaks a sentence at spaces into lines that fit width, and indents all but the first. Without a positive width,
// it returns the sentence unchanged.
func fold(sentence string, width int) string {
	if width <= 0 {
		return sentence
	}

	words := strings.Split(sentence, " ")
	lines := []string{words[0]}
	for _, word := range words[1:] {
		longer := lines[len(lines)-1] + " " + word
		if cli.Shorten(longer, width) == longer {
			lines[len(lines)-1] = longer
		} else {
			lines = append(lines, "  "+word)
		}
	}
	return strings.Join(lines, "\n")
}

// writeFieldCounts prints how many messages match in each field, if the server has counted any.
func writeFieldCounts(screen cli.Screen, fields []apitypes.FieldCount) {
	if len(fields) == 0 {
		return
	}

	const maxRows = 10
	table := cli.NewTable(">messages", "~match in")
	for _, field := range firstRows(fields, maxRows) {
		table.Row(fmt.Sprint(field.Count), cli.Printable(cmp.Or(field.Field, "(no field)")))
	}
	table.Write(screen)

	if len(fields) > maxRows {
		fmt.Fprintln(screen, "and more fields, which -dry-run -json lists")
	}
}

// sampleTable builds a table with one row for each sample message of a preview, for a terminal of this width or 0.
func sampleTable(samples []apitypes.Message, width int) *cli.Table {
	maxErrorWidth := 60
	if width > 0 {
		maxErrorWidth = min(maxErrorWidth, width/3) // leaves room for the job
	}

	var matchHead, errorHead string // an empty column without a heading is hidden
	if slices.ContainsFunc(samples, func(msg apitypes.Message) bool { return msg.Match != nil }) {
		matchHead = "match"
	}
	if slices.ContainsFunc(samples, func(msg apitypes.Message) bool { return msg.Error != "" }) {
		errorHead = "error"
	}

	table := cli.NewTable(">message", "state", "~job", matchHead, errorHead)
	for _, msg := range samples {
		firstLine, _, _ := strings.Cut(strings.TrimSpace(msg.Error), "\n")
		failure := cli.Shorten(cli.Printable(firstLine), maxErrorWidth)
		table.Row(fmt.Sprint(msg.ID), cli.Printable(msg.State), jobSummary(&msg), matchText(msg.Match), failure)
	}
	return table
}

// jobSummary returns a job's class and first arguments, or else the start of its body.
func jobSummary(msg *apitypes.Message) string {
	const maxWidth = 40
	if msg.Job == nil {
		return cli.Shorten(cli.Printable(msg.Preview), maxWidth)
	}

	var arguments []string
	for _, argument := range msg.Job.Arguments {
		arguments = append(arguments, namedText(argument.Name, argument.Value))
	}

	argumentList := cli.Shorten(strings.Join(arguments, ", "), maxWidth)
	return cli.Selector(msg.Job.Class) + "(" + argumentList + ")"
}

// writeJSON prints the result of -dry-run -json. It has no field "done", so no script can take it for an action.
func (p *actionPreview) writeJSON(w io.Writer) error {
	type dryRunResult struct {
		DryRun bool   `json:"dry_run"`
		Server string `json:"server"`
		Queue  string `json:"queue"`
		Do     string `json:"do"`
		State  string `json:"state"`
		To     string `json:"to,omitempty"`
		apitypes.Count
	}

	return json.NewEncoder(w).Encode(dryRunResult{
		DryRun: true,
		Server: p.server,
		Queue:  p.queue,
		Do:     p.action.Do,
		State:  p.action.selectedState(),
		To:     p.action.To,
		Count:  p.Count,
	})
}
