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

// actionPreview is what a bulk action would change. What an older server cannot tell stays nil.
type actionPreview struct {
	apitypes.Count
	server string
	queue  string
	action *bulkRequest

	newDestination bool // action.To does not exist
}

// preview finds out what the bulk action b would affect, without changing anything: the number of selected messages,
// samples of them, and whether the destination queue is new. It fails if b is not a valid action.
func (c *bulkCommand) preview(ctx context.Context, b *bulkRequest) (*actionPreview, error) {
	if err := b.check(c.queue); err != nil {
		return nil, err
	}
	port, err := newHTTPClient(c.server)
	if err != nil {
		return nil, err
	}

	p := &actionPreview{server: port.Address + port.Prefix, queue: c.queue, action: b}
	if b.Do == "purge" {
		p.Count, err = c.countPurge(ctx, b)
	} else {
		p.Count, err = c.countSelected(ctx, b)
	}
	if err != nil {
		return nil, err
	}

	if !c.showsSamples() { // keep the jobs' contents out of a script's log
		p.Samples = nil
	}
	if b.To != "" {
		p.newDestination = c.queueMissing(ctx, b.To)
	}
	return p, nil
}

// queueMissing reports whether the server says that it has no such queue.
func (c *bulkCommand) queueMissing(ctx context.Context, name string) bool {
	err := c.server.Send(ctx, http.MethodGet, queuePath(name, ""), nil, new(apitypes.Queue))
	refused, ok := errors.AsType[*remote.RefusedError](err)
	return ok && refused.Status == http.StatusNotFound
}

func (c *bulkCommand) countSelected(ctx context.Context, b *bulkRequest) (apitypes.Count, error) {
	query := b.query()
	query.Set("state", b.selectedState())
	query.Set("preview", "true")
	if !c.skipsConfirmation() {
		query.Set("classes", "true") // for the question
	}
	if c.needsSelection(b) {
		query.Set("select", "true")
	}
	return requestCount(ctx, c.server, c.queue, query, c.stderr)
}

// needsSelection reports whether the server must remember the previewed messages, which can displace another user's
// preview. Without a question, IDs are selection enough, and a purge must leave the queue empty.
func (c *bulkCommand) needsSelection(b *bulkRequest) bool {
	if c.skipsConfirmation() {
		return b.IDs == nil && b.Do != "purge"
	}
	return !c.dryRun
}

// countPurge counts the messages that a purge would delete. If samples are to be shown, it requests a preview.
// Otherwise, or if the server refuses or is too old to give one, it uses the queue's counters.
func (c *bulkCommand) countPurge(ctx context.Context, b *bulkRequest) (count apitypes.Count, err error) {
	if c.showsSamples() {
		count, err = c.countSelected(ctx, b)
		if gotPreview := count.States != nil; gotPreview {
			return count, err
		}
		_, refused := errors.AsType[*remote.RefusedError](err)
		if err != nil && !refused {
			return count, err
		}
	}

	var q apitypes.Queue
	err = c.server.Send(ctx, http.MethodGet, queuePath(c.queue, ""), nil, &q)
	count.Count = q.Items
	count.States = map[string]int64{"ready": q.Ready, "delayed": q.Delayed, "reserved": q.Reserved}
	return count, err
}

// describeAction describes the action, as in "delete 312 dead messages in mail".
func (p *actionPreview) describeAction() string {
	b := p.action
	n := p.Count.Count
	what := b.Do + " " + b.describeSelection(p.queue, n)
	switch {
	case b.Do == "purge":
		what = fmt.Sprintf("remove %d %s from %s: %s", n, cli.Plural(int(n), "message"), cli.Quoted(p.queue), p.stateCountsText())
	case b.onlySetsGroupLimit():
		what = "set " + b.groupLimitText() + " on up to " + b.describeSelection(p.queue, n)
	case b.To != "":
		what += " to " + b.destinationText()
	}
	return withClasses(what, p.Breakdown)
}

// stateCountsText returns a text such as "1 ready, 5 delayed".
func (p *actionPreview) stateCountsText() string {
	var parts []string
	for _, state := range []string{"ready", "delayed", "reserved", "dead"} {
		if n, selected := p.States[state]; selected {
			parts = append(parts, fmt.Sprint(n, " ", state))
		}
	}
	return cmp.Or(strings.Join(parts, ", "), fmt.Sprint(p.Count.Count, " ", p.action.State))
}

// text returns the lines that precede the question.
func (p *actionPreview) text() string {
	var out strings.Builder
	fmt.Fprintf(&out, "selected in %s on %s: %s\n", cli.Quoted(p.queue), p.server, p.stateCountsText())

	if len(p.Samples) > 0 {
		sampleTable(p.Samples).Write(cli.NewScreen(&out, nil))
		if more := p.Count.Count - int64(len(p.Samples)); more > 0 {
			fmt.Fprintf(&out, "and %d more\n", more)
		}
	}

	if p.action.Filter.Search != nil {
		fmt.Fprintln(&out, unreadText(p.Unread, p.action.State))
	}
	if p.newDestination {
		fmt.Fprintf(&out, "the destination %s does not exist yet\n", cli.Quoted(p.action.To))
	}
	return out.String()
}

func sampleTable(samples []apitypes.Message) *cli.Table {
	const errorColumns = 60

	var matchHead, errorHead string // an empty column without a heading is hidden
	if slices.ContainsFunc(samples, func(m apitypes.Message) bool { return m.Match != nil }) {
		matchHead = "match"
	}
	if slices.ContainsFunc(samples, func(m apitypes.Message) bool { return m.Error != "" }) {
		errorHead = "error"
	}

	t := cli.NewTable(">message", "state", "job", matchHead, errorHead)
	for _, m := range samples {
		firstLine, _, _ := strings.Cut(strings.TrimSpace(m.Error), "\n")
		failure := cli.Shorten(cli.Printable(firstLine), errorColumns)
		t.Row(fmt.Sprint(m.ID), cli.Printable(m.State), jobSummary(&m), matchText(m.Match), failure)
	}
	return t
}

// jobSummary returns a job's class and first arguments, or else the start of its body.
func jobSummary(m *apitypes.Message) string {
	const columns = 40
	if m.Job == nil {
		return cli.Shorten(cli.Printable(m.Preview), columns)
	}

	var arguments []string
	for _, a := range m.Job.Arguments {
		arguments = append(arguments, namedText(a.Name, a.Value))
	}
	return cli.Selector(m.Job.Class) + "(" + cli.Shorten(strings.Join(arguments, ", "), columns) + ")"
}

// writeJSON prints the result of -dry-run -json. It has no field "done", so no script can take it for an action.
func (p *actionPreview) writeJSON(w io.Writer) error {
	return json.NewEncoder(w).Encode(struct {
		DryRun bool   `json:"dry_run"`
		Server string `json:"server"`
		Queue  string `json:"queue"`
		Do     string `json:"do"`
		State  string `json:"state"`
		To     string `json:"to,omitempty"`
		apitypes.Count
	}{true, p.server, p.queue, p.action.Do, p.action.selectedState(), p.action.To, p.Count})
}
