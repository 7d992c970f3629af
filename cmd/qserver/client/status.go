package client

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/cmd/qserver/wording"
	"qserver/internal/apitypes"
	"qserver/internal/value"
	"qserver/replication"
	"qserver/storage"
)

func statusCommand() cli.Command {
	return cli.Command{
		Name:  "status",
		Usage: "[flags]",
		Short: "show a server's status",
		Help: `Prints the status of a running server, with the state and lag of its master or slaves, followed by
the output of qserver queues. Of more than 1,000 queues, it lists the 100 that most need attention;
-json has them all. For the nodes of a cluster, use qserver cluster.

Given a list, it describes the first node that is ready, and names it if an earlier one was
skipped. With -json, the field "node" always does. To check one node, use qserver health.

If -server names the first host of its saved list, as with the entries of qserver init, only that
host is asked, and status fails if it is down.
`,
		Run: status,
	}
}

// status implements qserver status, which prints a running server's status, its replication state and its queues.
func status(ctx context.Context, args, environ []string, stdout, _ io.Writer) error {
	flags, server, asJSON := commonFlags("status",
		`print JSON: {"status": {…}, "queues": […], "replication": {…}}, as in /api/v1`, environ)
	if _, err := cli.Parse(flags, args); err != nil {
		return err
	}

	ctx = remote.ReportingOutages(ctx)
	report, err := fetchStatus(ctx, server)
	if report.Status != nil && !*asJSON {
		// Show the node's status even after an error. Without a leader, for example, only the queues are unavailable.
		screen := cli.NewScreen(stdout, environ)
		if err := writeStatus(screen, report, err); err != nil || report.recovering {
			return err
		}
		return writeStatusQueues(ctx, server, screen)
	}
	if err != nil {
		return err
	}

	return writeStatusJSON(ctx, server, stdout, report)
}

// statusReport collects the server's raw responses for qserver status. It is also the output of -json.
type statusReport struct {
	Status      json.RawMessage `json:"status"`
	Queues      [0]struct{}     `json:"queues"` // where writeStatusJSON inserts them
	Replication json.RawMessage `json:"replication,omitempty"`
	Node        string          `json:"node,omitempty"` // the node of a list that Status describes
	firstNode   string          // of that list
	recovering  bool
}

// fetchStatus requests the server's status and its replication state. With an error, it also returns the responses that
// it has received so far.
func fetchStatus(ctx context.Context, server *remote.Server) (report statusReport, err error) {
	nodes, err := server.Nodes()
	if err != nil {
		return report, err
	}
	if server.NamesFirstNode() { // a rolling restart may be waiting for that very node
		server.UseFirstNodeOnly()
	}

	if err := server.Send(ctx, http.MethodGet, "/api/v1/status", nil, &report.Status); err != nil {
		if server.NamesFirstNode() && len(nodes) > 1 {
			err = fmt.Errorf("%w (status asks only the node that -server names; queues and cluster use any)", err)
		}
		return report, err
	}

	node := server.CurrentNode()
	if len(nodes) > 1 {
		report.Node = node.Address + node.Prefix
		report.firstNode = nodes[0].Address + nodes[0].Prefix
	}

	var state apitypes.Status
	if err := json.Unmarshal(report.Status, &state); err != nil {
		return report, err
	}

	// The master and slaves must be those of the same node.
	err = remote.Ask(ctx, node, http.MethodGet, replication.StatusPath, nil, &report.Replication)
	_, refused := errors.AsType[*remote.RefusedError](err)
	if err != nil && !refused { // not every server has this endpoint
		return report, err
	}

	report.recovering = state.Messages == nil
	return report, nil
}

// writeStatusJSON prints report with all queues, which it requests a page at a time. It prints nothing if the first
// request fails.
func writeStatusJSON(ctx context.Context, server *remote.Server, stdout io.Writer, report statusReport) error {
	encoded, err := json.Marshal(report)
	if err != nil {
		return err
	}
	before, after, _ := bytes.Cut(encoded, []byte(`,"queues":[]`))

	pending := slices.Concat(before, []byte(`,"queues":[`))
	separator := ""
	writePage := func(rows []json.RawMessage) error {
		for _, row := range rows {
			pending = append(append(pending, separator...), row...)
			separator = ","
		}
		_, err := stdout.Write(pending)
		pending = pending[:0]
		return err
	}
	if !report.recovering {
		if _, err := readQueues(ctx, server, url.Values{}, allRows, writePage); err != nil {
			return err
		}
	}

	_, err = fmt.Fprintf(stdout, "%s]%s\n", pending, after)
	return err
}

// writeStatus prints as much of the server's status as report has. It returns fetchErr if that is not nil.
func writeStatus(screen cli.Screen, report statusReport, fetchErr error) error {
	var status apitypes.Status
	if err := json.Unmarshal(report.Status, &status); err != nil {
		return err
	}

	if report.Node != report.firstNode {
		fmt.Fprintf(screen, "This is the status of %s, not of %s.\n\n", report.Node, report.firstNode)
	}

	writeStatusHeadline(screen, &status, report.Replication)
	replicationErr := writeReplication(screen, report.Replication)
	recovering := status.Log == nil || status.Tree == nil || status.Memory == nil
	if !recovering {
		writeServerFigures(screen, &status)
	}

	// Errors are returned only now, so that the status above is always shown.
	return cmp.Or(fetchErr, replicationErr)
}

// writeStatusQueues requests and prints all queues or, if they exceed one page, those that most need attention.
func writeStatusQueues(ctx context.Context, server *remote.Server, screen cli.Screen) error {
	rows, summary, err := fetchQueues(ctx, server, url.Values{}, maxPageSize)
	tooMany := summary.Matching > maxPageSize
	if err == nil && tooMany {
		const mostUrgent = 100
		rows, summary, err = fetchQueues(ctx, server, url.Values{"sort": {"trouble"}}, mostUrgent)
	}
	if err != nil {
		return err
	}

	listed, err := remote.Decode[apitypes.Queue](rows)
	if err != nil {
		return err
	}
	if err := writeQueues(screen, newQueueTable(listed...), summary); err != nil || !tooMany {
		return err
	}

	_, err = fmt.Fprintln(screen, "these most need attention; to list all, run: qserver queues")
	return err
}

// writeStatusHeadline prints the server's version, process ID, uptime and readiness, followed by its warnings.
func writeStatusHeadline(w io.Writer, status *apitypes.Status, peers json.RawMessage) {
	state := "not ready: " + status.Reason
	switch {
	case status.Ready:
		state = "ready"
	case isHealthySlave(status, peers):
		state = "healthy slave, " + state // scripts match the rest
	}

	uptime := wording.Duration(status.UptimeMS)
	fmt.Fprintf(w, "qserver %s, process %d, up %v, %s\n", status.Version, status.PID, uptime, state)

	for _, warning := range status.Warnings {
		fmt.Fprintf(w, "warning      %s\n", cli.Printable(warning))
	}
}

// isHealthySlave reports whether a server follows a master, and has no other reason to refuse writes. response is that
// of /api/v1/replication.
func isHealthySlave(status *apitypes.Status, response json.RawMessage) bool {
	var peers struct {
		Master peer `json:"master"`
	}
	if err := json.Unmarshal(response, &peers); err != nil {
		return false
	}

	if slices.ContainsFunc(status.Warnings, func(text string) bool { return strings.HasPrefix(text, wording.NoMaster) }) {
		return false
	}

	readOnly := storage.ReadOnlyError{Master: peers.Master.Address}
	return peers.Master.State == "following" && peers.Master.Error == "" && status.Reason == readOnly.Error()
}

// writeServerFigures prints the storage, memory, failures and connections of a server that has finished its recovery.
func writeServerFigures(w io.Writer, status *apitypes.Status) {
	fmt.Fprintf(w, "data         %s (tree %s, log %s)\n",
		status.Path, value.RoundSize(status.Tree.Bytes), value.RoundSize(status.Log.Bytes))

	if status.FormatHeldBy != "" {
		fmt.Fprintf(w, "format       %d, held back by %s\n", status.Format, status.FormatHeldBy)
	} else if status.Format != 0 {
		fmt.Fprintf(w, "format       %d\n", status.Format)
	}

	fmt.Fprintf(w, "records      %d, on disk up to %d, in the tree up to %d\n",
		status.Log.LSN, status.Log.SyncedLSN, status.Tree.LSN)
	fmt.Fprintf(w, "memory       %s of %s\n",
		value.RoundSize(status.Memory.Bytes), value.RoundSize(status.Memory.LimitBytes))

	totals := status.Messages
	anyFailures := totals != nil && totals.FailedAttemptsTotal+totals.HandledFailuresTotal > 0
	if anyFailures {
		noun := cli.Plural(int(totals.FailedAttemptsTotal), "attempt")
		fmt.Fprintf(w, "failures     %d failed %s since the start; %d of all %d acks reported a failure\n",
			totals.FailedAttemptsTotal, noun, totals.HandledFailuresTotal, totals.AckedTotal)
	}

	fmt.Fprintf(w, "connections  %d, %d busy\n\n", status.Connections.Open, status.Connections.Busy)
}

// peer is a master or slave in /api/v1/replication.
type peer struct {
	SID     json.RawMessage `json:"sid"` // a string for a slave, a number for a master
	Address string          `json:"address"`
	State   string          `json:"state"`
	Error   string          `json:"error"`
	SinceMS int64           `json:"since_ms"`
	Records int             `json:"lag_records"`
	Seconds float64         `json:"lag_seconds"`
}

// String describes the peer's state, lag and any error, as in "connecting for 5s, lag unknown; connection refused".
func (p peer) String() string {
	state := p.State
	switch p.State {
	case "gone":
		state += " (disconnected)"
	case "lost":
		state += " (disconnected, needs a new snapshot)"
	}

	lagMS := int64(p.Seconds * 1000)
	lag := fmt.Sprintf("%d %s (%v)", p.Records, cli.Plural(p.Records, "record"), wording.Duration(lagMS))
	if p.State == "connecting" || p.Error != "" {
		lag = "unknown"
	}

	text := fmt.Sprintf("%s for %v, lag %s; %s", state, wording.Duration(p.SinceMS), lag, p.Error)
	text = strings.TrimSuffix(text, "; ") // if there is no error
	return cli.Printable(text)
}

// writeReplication prints a line for the server's master and for each slave. If only part of response can be decoded,
// it prints that part before it returns the error.
func writeReplication(w io.Writer, response json.RawMessage) error {
	if response == nil {
		return nil
	}

	var peers struct {
		Master *peer  `json:"master"`
		Slaves []peer `json:"slaves"`
	}
	decodeErr := json.Unmarshal(response, &peers)

	if peers.Master != nil {
		fmt.Fprintf(w, "master       %s: %v\n", cli.Printable(peers.Master.Address), peers.Master)
	}
	for _, slave := range peers.Slaves {
		serverID := strings.Trim(string(slave.SID), `"`) // SID is raw JSON
		label := serverID + " at " + slave.Address
		label = strings.TrimSuffix(label, " at ") // if there is no address
		fmt.Fprintf(w, "slave        %s: %v\n", cli.Printable(label), slave)
	}

	return decodeErr
}
