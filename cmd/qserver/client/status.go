package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/config"
	"qserver/cmd/qserver/internal/wording"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
	"qserver/replication"
)

func statusCommand() cli.Command {
	return cli.Command{
		Name:  "status",
		Usage: "[flags]",
		Short: "show the status and queues of a running server",
		Help: `Prints the status of a running server, with the state and lag of its master or slaves, followed by
the output of qserver queues. For the nodes of a cluster, use qserver cluster.

` + serverHelp + `  -json            print JSON: {"status": {…}, "queues": […], "replication": {…}}, as in /api/v1
`,
		Run: status,
	}
}

func status(ctx context.Context, args, environ []string, stdout, _ io.Writer) error {
	flags, server, asJSON := commonFlags("status", environ)
	if _, err := cli.Parse(flags, args); err != nil {
		return err
	}
	answer, err := fetchStatus(remote.ReportingOutages(ctx), server)
	switch {
	case answer.Status != nil && !*asJSON: // without a leader the queues are unavailable, but the node's status is still shown
		return writeStatus(cli.NewScreen(stdout, environ), answer, err)
	case err != nil:
		return err
	}
	return json.NewEncoder(stdout).Encode(answer)
}

// statusReport collects the server's raw responses for qserver status. It is also the output of -json.
type statusReport struct {
	Status       json.RawMessage   `json:"status"`
	Queues       []json.RawMessage `json:"queues"`
	Replication  json.RawMessage   `json:"replication,omitempty"`
	queueSummary apitypes.QueueList
}

// fetchStatus requests the server's status, its replication state and, unless it is still recovering, all queues. With
// an error, it also returns the responses that it has received so far.
func fetchStatus(ctx context.Context, r *remote.Server) (statusReport, error) {
	answer := statusReport{Queues: []json.RawMessage{}}
	if err := r.Send(ctx, http.MethodGet, "/api/v1/status", nil, &answer.Status); err != nil {
		return answer, err
	}

	var state apitypes.Status
	if err := json.Unmarshal(answer.Status, &state); err != nil {
		return answer, err
	}

	err := r.Send(ctx, http.MethodGet, replication.StatusPath, nil, &answer.Replication)
	_, refused := errors.AsType[*remote.RefusedError](err)
	if err != nil && !refused { // not every server has this endpoint
		return answer, err
	}

	if recovering := state.Messages == nil; recovering {
		return answer, nil
	}
	rows, about, err := fetchQueues(ctx, r, url.Values{}, allRows)
	answer.queueSummary = about
	answer.Queues = append(answer.Queues, rows...)
	return answer, err
}

// writeStatus prints the server's status and its queues. It omits the queues while the server is recovering. If
// fetchErr is not nil, it omits them too, and returns that error.
func writeStatus(w cli.Screen, report statusReport, fetchErr error) error {
	var s apitypes.Status
	if err := json.Unmarshal(report.Status, &s); err != nil {
		return err
	}

	writeStatusHeadline(w, &s)
	replicationErr := writeReplication(w, report.Replication)
	recovering := s.Log == nil || s.Tree == nil || s.Memory == nil
	if !recovering {
		writeServerFigures(w, &s)
	}

	// Errors are returned only now, so that the status above is always shown.
	if fetchErr != nil {
		return fetchErr
	}
	if replicationErr != nil {
		return replicationErr
	}
	if recovering {
		return nil
	}

	all, err := remote.Decode[apitypes.Queue](report.Queues)
	if err != nil {
		return err
	}
	return writeQueues(w, all, report.queueSummary)
}

// writeStatusHeadline prints the server's version, process ID, uptime and readiness, followed by its warnings.
func writeStatusHeadline(w io.Writer, s *apitypes.Status) {
	state := "ready"
	if !s.Ready {
		state = "not ready: " + s.Reason
	}
	fmt.Fprintf(w, "qserver %s, process %d, up %v, %s\n", s.Version, s.PID, wording.Duration(s.UptimeMS), state)
	for _, text := range s.Warnings {
		fmt.Fprintf(w, "warning      %s\n", cli.Printable(text))
	}
}

// writeServerFigures prints the storage, memory, failures and connections of a server that has finished its recovery.
func writeServerFigures(w io.Writer, s *apitypes.Status) {
	fmt.Fprintf(w, "data         %s (tree %s, log %s)\n", s.Path, config.RoundSize(s.Tree.Bytes), config.RoundSize(s.Log.Bytes))
	if s.FormatHeldBy != "" {
		fmt.Fprintf(w, "format       %d, held back by %s\n", s.Format, s.FormatHeldBy)
	} else if s.Format != 0 {
		fmt.Fprintf(w, "format       %d\n", s.Format)
	}
	fmt.Fprintf(w, "records      %d, on disk up to %d, in the tree up to %d\n", s.Log.LSN, s.Log.SyncedLSN, s.Tree.LSN)
	fmt.Fprintf(w, "memory       %s of %s\n", config.RoundSize(s.Memory.Bytes), config.RoundSize(s.Memory.LimitBytes))
	if m := s.Messages; m != nil && m.FailedAttemptsTotal+m.HandledFailuresTotal > 0 {
		fmt.Fprintf(w, "failures     %d failed %s since the start; %d of all %d acks reported a failure\n", m.FailedAttemptsTotal,
			cli.Plural(int(m.FailedAttemptsTotal), "attempt"), m.HandledFailuresTotal, m.AckedTotal)
	}
	fmt.Fprintf(w, "connections  %d, %d busy\n\n", s.Connections.Open, s.Connections.Busy)
}

// peer is a master or slave in /api/v1/replication.
type peer struct {
	SID                   json.RawMessage // a string for a slave, a number for a master
	Address, State, Error string
	SinceMS               int64   `json:"since_ms"`
	Records               int     `json:"lag_records"`
	Seconds               float64 `json:"lag_seconds"`
}

func (p peer) String() string {
	state := p.State
	switch p.State {
	case "gone":
		state += " (disconnected)"
	case "lost":
		state += " (disconnected, needs a new snapshot)"
	}

	lag := fmt.Sprintf("%d %s (%v)", p.Records, cli.Plural(p.Records, "record"), wording.Duration(int64(p.Seconds*1000)))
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
	var r struct {
		Master *peer
		Slaves []peer
	}
	decodeErr := json.Unmarshal(response, &r)
	if r.Master != nil {
		fmt.Fprintf(w, "master       %s: %v\n", cli.Printable(r.Master.Address), r.Master)
	}
	for _, p := range r.Slaves {
		serverID := strings.Trim(string(p.SID), `"`) // SID is raw JSON
		label := serverID + " at " + p.Address
		label = strings.TrimSuffix(label, " at ") // if there is no address
		fmt.Fprintf(w, "slave        %s: %v\n", cli.Printable(label), p)
	}
	return decodeErr
}
