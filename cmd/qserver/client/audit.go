package client

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/cmd/qserver/wording"
	"qserver/internal/apitypes"
)

func auditCommand() cli.Command {
	return cli.Command{
		Name:  "audit",
		Usage: "[FILTER] [flags]",
		Short: "show the audit log",
		Help: `Prints recent changes made through the CLI or the HTTP API, oldest first, with their time, user,
address, action and result. For unauthenticated requests, (says …) shows the identity that the
client reported, which the server cannot verify. The CLI reports the local user and host.

  qserver audit -n 50
  qserver audit mail       entries that contain "mail", or whose pattern matches that queue
  qserver audit -follow    follow the log until Ctrl-C
`,
		Run: audit,
	}
}

// auditEntry is an audit log entry to be printed.
type auditEntry apitypes.Change

// who returns the authenticated user and the client's address. Without a user, it shows the client's unverified claim
// instead: USER@HOST for a qserver command, or else the program's name.
func (c *auditEntry) who() string {
	if c.Who != "" {
		return cli.Quoted(c.Who) + " at " + c.From
	}

	// Via is the User-Agent, such as "curl/8.5.0" or "qserver purge (ann@web1)".
	claim, _, _ := strings.Cut(c.Via, " ")
	if claim == "qserver" {
		_, claim, _ = strings.Cut(strings.TrimSuffix(c.Via, ")"), "(")
	}

	if claim == "" {
		return c.From
	}
	return c.From + " (says " + cli.Printable(claim) + ")"
}

// details returns the entry's text. It decodes the query strings that name a node.
func (c *auditEntry) details() string {
	namesNode := c.Do == "change members" || c.Do == "change leader" || c.Do == "follow"
	decoded, err := url.QueryUnescape(strings.ReplaceAll(c.Text, "&", " "))
	if !namesNode || err != nil {
		return c.Text
	}
	return decoded
}

// audit implements qserver audit, which prints the latest entries of the server's audit log. With -follow, it then
// prints new entries as they arrive, until it is interrupted.
func audit(ctx context.Context, args, environ []string, stdout, stderr io.Writer) error {
	flags, server, asJSON := commonFlags("audit", "print JSON, one entry per line, as in /api/v1/audit", environ)
	follow := flags.Bool("follow", "print new entries as they arrive")
	var limit int
	flags.Func("n", "NUMBER", "20", "number of entries", cli.Number(&limit, 0))
	operands, err := cli.Parse(flags, args, "[FILTER]")
	if err != nil {
		return err
	}
	filter := strings.Join(operands, "") // the only operand, or "" if there is none

	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	defer stop()

	write := writeAuditEntries
	if *asJSON {
		write = writeJSONLines
	}
	if *follow {
		printRows := func(rows []json.RawMessage) error { return write(stdout, rows) }
		return listAndFollowAudit(ctx, server, filter, limit, printRows)
	}

	rows, err := fetchAuditEntries(ctx, server, filter, limit)
	if err != nil {
		return err
	}

	if limit > 0 && len(rows) == limit {
		fmt.Fprintf(stderr, "showing the last %d, and there may be older entries; raise -n to list them\n", limit)
	}
	return write(stdout, rows)
}

// listAndFollowAudit calls write with the last limit entries that match filter, and then with each new one.
func listAndFollowAudit(
	ctx context.Context, server *remote.Server, filter string, limit int, write func([]json.RawMessage) error,
) error {
	// Subscribe before reading the list, so that no change is missed in between.
	events, err := server.Open(ctx, http.MethodGet, "/api/v1/events", "", nil)
	if err != nil {
		return err
	}
	defer events.Body.Close()

	rows, err := fetchAuditEntries(ctx, server, filter, limit)
	if err != nil {
		return err
	}
	if err := write(rows); err != nil {
		return err
	}

	return followAudit(ctx, events.Body, filter, rows, func(entry json.RawMessage) error {
		return write([]json.RawMessage{entry})
	})
}

// fetchAuditEntries requests the last limit entries that match filter, and returns them oldest first.
func fetchAuditEntries(
	ctx context.Context, server *remote.Server, filter string, limit int,
) ([]json.RawMessage, error) {
	pageSize := min(max(limit, 1), maxPageSize)
	query := url.Values{"limit": {strconv.Itoa(pageSize)}}
	if filter != "" {
		query.Set("filter", filter)
	}
	uri := withQuery("/api/v1/audit", query)

	var rows []json.RawMessage
	_, err := readRows(ctx, server, uri, "audit", limit, func(page []json.RawMessage) error {
		rows = append(rows, page...)
		return nil
	})

	slices.Reverse(rows) // the server sends the newest first
	return rows, err
}

// followAudit calls use with each audit entry in events that matches filter and is not already listed, until ctx ends.
func followAudit(
	ctx context.Context, events io.Reader, filter string, listed []json.RawMessage, use func(json.RawMessage) error,
) error {
	shown := make(map[string]bool) // a change made just after subscribing is in both the list and the stream
	for _, row := range listed {
		shown[string(row)] = true
	}

	return readEvents(ctx, events, "audit", func(data []byte) error {
		var change apitypes.Change
		if err := json.Unmarshal(data, &change); err != nil {
			return err
		}

		if shown[string(data)] || !change.Matches(filter) {
			return nil
		}
		return use(data)
	})
}

// writeAuditEntries decodes entries of the audit log, and prints a line for each. The result appears only if it is not
// "ok":
//
//	TIME ann at ADDRESS: ACTION QUEUE DETAILS - RESULT
func writeAuditEntries(w io.Writer, rows []json.RawMessage) error {
	entries, err := remote.Decode[auditEntry](rows)
	if err != nil {
		return err
	}

	for _, entry := range entries {
		words := []string{wording.Moment(entry.AtMS), entry.who() + ":", entry.Do}
		if entry.Action != "" {
			words = append(words, cli.Printable(entry.Action))
		}
		if entry.Queue != "" {
			words = append(words, cli.Quoted(entry.Queue))
		}
		if entry.Text != "" {
			words = append(words, cli.Printable(entry.details()))
		}
		if entry.Result != "ok" {
			words = append(words, "- "+cli.Printable(entry.Result))
		}

		if _, err := fmt.Fprintln(w, strings.Join(words, " ")); err != nil {
			return err
		}
	}
	return nil
}

// readEvents calls use with the data of each server-sent event of this kind, until ctx ends. It is an error if the
// stream ends first. An event of the kind "audit" looks like this:
//
//	event: audit
//	data: {…}
func readEvents(ctx context.Context, stream io.Reader, kind string, use func(data []byte) error) error {
	const maxLineBytes = 1 << 20
	lines := bufio.NewScanner(stream)
	lines.Buffer(nil, maxLineBytes)

	currentKind := ""
	for lines.Scan() {
		name, value, _ := strings.Cut(lines.Text(), ":")
		value = strings.TrimPrefix(value, " ")

		switch {
		case name == "event":
			currentKind = value
		case name == "data" && currentKind == kind:
			if err := use([]byte(value)); err != nil {
				return err
			}
		}
	}

	if ctx.Err() != nil {
		return nil
	}

	cause := lines.Err()
	if cause == nil {
		cause = io.EOF
	}
	return cli.WithCode(cli.ExitUnavailable, fmt.Errorf("the server closed the event stream: %w", cause))
}
