package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/cmd/qserver/wording"
	"qserver/internal/apitypes"
)

// writeMessages prints the messages of a queue that match query, and returns how many it printed. Unless limit is 0, it
// stops after that many, and says on stderr if there may be more. It modifies query.
func writeMessages(
	ctx context.Context, server *remote.Server, queue string, query url.Values, limit int,
	asJSON bool, stdout, stderr io.Writer,
) (int, error) {
	if limit > 0 {
		pageSize := min(limit, maxPageSize)
		query.Set("limit", strconv.Itoa(pageSize))
	}
	if limit == allRows {
		limit = math.MaxInt
	}

	writePage := func(rows []json.RawMessage) error {
		if asJSON {
			return writeJSONLines(stdout, rows)
		}
		return writeMessageTexts(stdout, rows)
	}
	written, more, err := readMessages(ctx, server, queue, query, limit, stderr, writePage)
	if err != nil {
		return written, err
	}

	if more {
		fmt.Fprintf(stderr, "stopped after %d %s %s, and there may be more; -n 0 lists all\n",
			written, query.Get("state"), cli.Plural(written, "message"))
	}
	return written, nil
}

// rawMessagePage is one page of a list of messages, which are left undecoded. It is an alias so that its name does not
// appear in decoding errors.
type rawMessagePage = struct {
	Messages []json.RawMessage `json:"messages"`
	Next     string            `json:"next"`
	Unread   int64             `json:"unread"` // the number of bodies that a search could not read
}

// readMessages requests up to limit messages of a queue that match query, and calls use with each page of them. count
// is their number, and more reports whether it stopped before the end of the list. It warns on stderr if a search may
// have missed messages because the server could not read their bodies.
func readMessages(
	ctx context.Context, server *remote.Server, queue string, query url.Values, limit int,
	stderr io.Writer, use func([]json.RawMessage) error,
) (count int, more bool, err error) {
	var unread int64
	var useErr error

	uri := withQuery(queuePath(queue, "messages"), query)
	for uri != "" && count < limit {
		var page rawMessagePage
		if err := server.Send(ctx, http.MethodGet, uri, nil, &page); err != nil {
			return count, false, err
		}
		unread += page.Unread

		rows := firstRows(page.Messages, limit-count)
		count += len(rows)
		uri = remote.NextPage(uri, page.Next)
		more = uri != "" || len(rows) < len(page.Messages)

		useErr = use(rows)
		if useErr != nil {
			break
		}
	}

	if unread > 0 {
		fmt.Fprintln(stderr, unreadText(unread, query.Get("state")))
	}
	return count, more, useErr
}

// writeMessageTexts decodes messages and prints them as text. It continues after an error, and returns all errors.
func writeMessageTexts(w io.Writer, rows []json.RawMessage) error {
	messages, err := remote.Decode[apitypes.Message](rows)
	for i := range messages {
		writeErr := writeMessage(w, &messages[i])
		err = errors.Join(err, writeErr)
	}
	return err
}

// writeMessage prints a message's attributes, one per line, followed by its body and a blank line:
//
//	message     17
//	state       ready
//	enqueued    2026-01-02 03:04:05
//	body        7 bytes
//	to: ann
func writeMessage(w io.Writer, msg *apitypes.Message) error {
	var attributes strings.Builder
	row := func(name, value string) { fmt.Fprintf(&attributes, "%-12s%s\n", name, value) }

	writeIdentityRows(msg, row)
	writeBatchRows(msg, row)
	writeDeliveryRows(msg, row)

	body, size := describeBody(msg)
	row("body", size)
	_, err := fmt.Fprintf(w, "%s%s\n\n", attributes.String(), body)
	return err
}

// writeIdentityRows writes a message's ID, state, group, key and job, and the text that a search has found in it.
func writeIdentityRows(msg *apitypes.Message, row func(name, value string)) {
	row("message", strconv.FormatUint(msg.ID, 10))
	if msg.State != "" && msg.State != "dead" {
		row("state", msg.State)
	}

	if msg.Group != "" {
		limit := ""
		if msg.GroupLimit != "" {
			limit = " (limit: " + cli.Printable(msg.GroupLimit) + ")"
		}
		row("group", cli.Quoted(msg.Group)+limit)
	}
	if msg.Key != "" {
		row("key", cli.Quoted(msg.Key))
	}

	if msg.Job != nil {
		writeJob(msg.Job, row)
	}
	if msg.Match != nil {
		row("match", matchText(msg.Match))
	}
}

// writeDeliveryRows writes who holds a message, how it has failed, its times and its trace.
func writeDeliveryRows(msg *apitypes.Message, row func(name, value string)) {
	timeRow := func(name string, t time.Time) {
		if !t.IsZero() {
			row(name, t.Local().Format(time.DateTime))
		}
	}

	if reservedBy := msg.ReservedBy; reservedBy != nil {
		worker := workerLabel(reservedBy.Name, reservedBy.User, reservedBy.Address)
		heldFor := wording.Duration(reservedBy.HeldMS)
		row("held by", fmt.Sprintf("%s for %v, lease left: %s", worker, heldFor, leaseText(reservedBy.LeaseMS)))
	}

	if msg.Error != "" {
		row("error", indented(msg.Error))
	}
	timeRow("died", msg.Died)
	if msg.LastWorker != "" {
		row("last worker", cli.Printable(msg.LastWorker))
	}
	timeRow("due", msg.Due)

	// A count of 0 does not mean that the job has never failed: a framework's own retry resets it.
	if failures := msg.Deliveries; failures > 0 { // a delivery in progress is not counted
		row("failed", fmt.Sprintf("%d %s", failures, cli.Plural(int(failures), "time")))
	}

	timeRow("enqueued", msg.Enqueued)
	if msg.Died.IsZero() { // a job's TTL does not remove its dead letter
		timeRow("expires", msg.Expires)
	}
	if msg.Trace != "" {
		row("trace", cli.Printable(msg.Trace))
	}
}

// describeBody returns the part of a message's body that the server has sent, in printable form, and a text such as
// "900 bytes, showing the first 240".
func describeBody(msg *apitypes.Message) (body, size string) {
	// The server sends text in Body and binary data in Base64, which encoding/json has already decoded.
	shownBytes := 0
	if msg.Body != "" {
		shownBytes = len(msg.Body)
		body = cli.PrintableLines(msg.Body)
	} else if len(msg.Base64) > 0 {
		shownBytes = len(msg.Base64)
		body = strconv.Quote(string(msg.Base64))
	}

	size = fmt.Sprintf("%d %s", msg.Size, cli.Plural(msg.Size, "byte"))
	if shownBytes < msg.Size {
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
	for _, argument := range job.Arguments {
		row("argument", namedText(argument.Name, argument.Value))
	}
}

// namedText returns a printable "name: value", or only the value if it has no name.
func namedText(name, value string) string {
	if name != "" {
		value = name + ": " + value
	}
	return cli.Printable(value)
}

// matchText formats what a search has found as "field: text". It returns "" for nil.
func matchText(match *apitypes.Match) string {
	if match == nil {
		return ""
	}
	return namedText(match.Field, match.Text)
}
