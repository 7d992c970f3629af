package client

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net/url"
	"strconv"
	"strings"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/internal/wording"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
)

// writeMessages prints the messages of a queue that match query, and returns how many it printed. Unless limit is 0, it
// stops after that many, and says on stderr if there may be more. It modifies query.
func writeMessages(ctx context.Context, server *remote.Server, queue string, query url.Values, limit int, asJSON bool, stdout, stderr io.Writer) (int, error) {
	if limit > 0 {
		query.Set("limit", strconv.Itoa(min(limit, maxPageSize)))
	}

	writePage := func(rows []json.RawMessage) error {
		if asJSON {
			return writeJSONLines(stdout, rows)
		}
		return writeMessageTexts(stdout, rows)
	}
	maxMessages := cmp.Or(limit, math.MaxInt)
	written, more, err := readMessages(ctx, server, queue, query, maxMessages, stderr, writePage)
	if err != nil {
		return written, err
	}

	if more {
		fmt.Fprintf(stderr, "stopped after %d %s %s, and there may be more; -n 0 lists all\n", written, query.Get("state"), cli.Plural(written, "message"))
	}
	return written, nil
}

// rawMessagePage is one page of a list of messages, which are left undecoded. It is an alias so that its name does not
// appear in decoding errors.
type rawMessagePage = struct {
	Messages []json.RawMessage
	Next     string
	Unread   *int64 // the number of bodies that a search could not read; nil if the server omits it
}

// readMessages requests up to limit messages of a queue that match query, and calls use with each page of them. n is
// their number, and more reports whether it stopped before the end of the list. It warns on stderr if a search may have
// missed messages because the server could not read their bodies.
func readMessages(ctx context.Context, r *remote.Server, queue string, query url.Values, limit int, stderr io.Writer, use func([]json.RawMessage) error) (n int, more bool, err error) {
	var unreadByPage []*int64 // nil for a page whose server is too old to count unread bodies
	var useErr error
	uri := withQuery(queuePath(queue, "messages"), query)
	for uri != "" && n < limit {
		// An older server ignores filters that it does not know, so the response is checked against query.
		var page rawMessagePage
		if err := getAndCheckFilters(ctx, r, uri, query, &page); err != nil {
			return n, false, err
		}
		unreadByPage = append(unreadByPage, page.Unread)

		rows := firstRows(page.Messages, limit-n)
		n += len(rows)
		uri = remote.NextPage(uri, page.Next)
		more = uri != "" || len(rows) < len(page.Messages)
		useErr = use(rows)
		if useErr != nil {
			break
		}
	}

	warnOfUnreadBodies(stderr, query, sumUnreadBodies(unreadByPage))
	return n, more, useErr
}

// sumUnreadBodies adds up counts of unread bodies, or returns nil if any is unknown.
func sumUnreadBodies(counts []*int64) *int64 {
	var sum int64
	for _, count := range counts {
		if count == nil {
			return nil
		}
		sum += *count
	}
	return &sum
}

// warnOfUnreadBodies prints a warning if query is a search and unread is positive or unknown.
func warnOfUnreadBodies(stderr io.Writer, query url.Values, unread *int64) {
	mayHaveUnread := unread == nil || *unread > 0
	if query.Has("search") && mayHaveUnread {
		fmt.Fprintln(stderr, unreadText(unread, query.Get("state")))
	}
}

// writeMessageTexts decodes messages and prints them as text.
func writeMessageTexts(w io.Writer, rows []json.RawMessage) error {
	all, err := remote.Decode[apitypes.Message](rows)
	for i := range all {
		err = errors.Join(err, writeMessage(w, &all[i]))
	}
	return err
}

// writeMessage prints a message's attributes, one per line, followed by its body and a blank line:
//
//	message     17
//	state       ready
//	failed      never
//	enqueued    2026-01-02 03:04:05
//	body        7 bytes
//	to: ann
func writeMessage(w io.Writer, m *apitypes.Message) error {
	var b strings.Builder
	row := func(name, value string) { fmt.Fprintf(&b, "%-12s%s\n", name, value) }

	writeIdentityRows(m, row)
	writeDeliveryRows(m, row)

	body, size := describeBody(m)
	row("body", size)
	_, err := fmt.Fprintf(w, "%s%s\n\n", b.String(), body)
	return err
}

// writeIdentityRows writes a message's ID, state, group, key and job, and the text that a search has found in it.
func writeIdentityRows(m *apitypes.Message, row func(name, value string)) {
	row("message", strconv.FormatUint(m.ID, 10))
	if m.State != "" && m.State != "dead" {
		row("state", m.State)
	}
	if m.Group != "" {
		limit := ""
		if m.GroupLimit != "" {
			limit = " (limit: " + cli.Printable(m.GroupLimit) + ")"
		}
		row("group", cli.Quoted(m.Group)+limit)
	}
	if m.Key != "" {
		row("key", cli.Quoted(m.Key))
	}
	if m.Job != nil {
		writeJob(m.Job, row)
	}
	if m.Match != nil {
		row("match", matchText(m.Match))
	}
}

// writeDeliveryRows writes who holds a message, how it has failed, its times and its trace.
func writeDeliveryRows(m *apitypes.Message, row func(name, value string)) {
	timeRow := func(name string, t time.Time) {
		if !t.IsZero() {
			row(name, t.Local().Format(time.DateTime))
		}
	}

	if h := m.Holder; h != nil {
		row("held by", fmt.Sprintf("%s for %v, lease left: %s",
			workerLabel(h.Name, h.User, h.Address), wording.Duration(h.HeldMS), leaseText(h.LeaseMS)))
	}
	if m.Error != "" {
		row("error", indented(m.Error))
	}
	timeRow("died", m.Died)
	if m.LastWorker != "" {
		row("last worker", cli.Printable(m.LastWorker))
	}
	timeRow("due", m.Due)

	failed := "never"
	if failures := m.Deliveries; failures > 0 { // a delivery in progress is not counted
		failed = fmt.Sprintf("%d %s", failures, cli.Plural(int(failures), "time"))
	}
	row("failed", failed)
	timeRow("enqueued", m.Enqueued)
	if m.Trace != "" {
		row("trace", cli.Printable(m.Trace))
	}
}

// describeBody returns the part of a message's body that the server has sent, in printable form, and a text such as
// "900 bytes, showing the first 240".
func describeBody(m *apitypes.Message) (body, size string) {
	size = fmt.Sprintf("%d %s", m.Size, cli.Plural(m.Size, "byte"))
	shownBytes := len(m.Base64)
	if m.Body != "" {
		shownBytes = len(m.Body)
		body = cli.PrintableLines(m.Body)
	} else if shownBytes > 0 {
		body = strconv.Quote(string(m.Base64))
	}
	if shownBytes < m.Size {
		size += fmt.Sprintf(", showing the first %d", shownBytes)
	}
	return body, size
}

// indented escapes a value and indents its continuation lines, so that they stay out of the column of field names.
func indented(value string) string {
	return strings.ReplaceAll(cli.PrintableLines(value), "\n", "\n            ")
}

// writeJob writes the class and ID of a framework's job, and one row for each argument.
func writeJob(job *apitypes.Job, row func(name, value string)) {
	notes := job.Framework
	if job.Encrypted {
		notes += ", arguments encrypted"
	}
	if job.Truncated {
		notes += ", arguments truncated"
	}
	row("job", cli.Selector(job.Class+" ("+notes+")"))
	if job.ID != "" {
		row("job-id", cli.Printable(job.ID))
	}
	for _, a := range job.Arguments {
		row("argument", namedText(a.Name, a.Value))
	}
}

// namedText returns a printable "name: value", or only the value if it has no name.
func namedText(name, value string) string {
	if name != "" {
		value = name + ": " + value
	}
	return cli.Printable(value)
}

// matchText returns the text that a search has found, after its field. It returns "" for nil.
func matchText(m *apitypes.Match) string {
	if m == nil {
		return ""
	}
	return namedText(m.Field, m.Text)
}
