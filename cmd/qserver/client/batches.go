package client

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/cmd/qserver/wording"
	"qserver/internal/apitypes"
)

const batchesPath = "/api/v1/batches"

func batchesCommand() cli.Command {
	return cli.Command{
		Name:  "batches",
		Usage: "[QUEUE [NAME]] [flags]",
		Short: "list or end batches",
		Help: `Lists the unfinished batches, oldest first, with their progress and what they wait for. A batch
enqueues one job, its callback, once it is no longer open and all of its members have ended.
QUEUE is the callback's queue. You can also write QUEUE:NAME, as the list does.

  qserver put reports finish -callback import7               open a batch
  qserver put rows -lines -join reports:import7 <rows.txt    add its members
  qserver batches reports import7 -close                     say that all have been added
  qserver batches                                            see what it waits for

With NAME, the exit status is 1 if the batch has finished or was never opened. It is also 1 if
-cancel has left members in queues that you have no permission for.
`,
		Run: batches,
	}
}

// batches implements qserver batches, which lists unfinished batches, or shows or changes one.
func batches(ctx context.Context, args, environ []string, stdout, stderr io.Writer) error {
	flags, server, asJSON := queueFlags("batches", "print JSON, as in /api/v1/batches", environ)
	chosen := map[string]*bool{
		"close": flags.Bool("close", "close the batch; it succeeds if every member is acked"),
		"abort": flags.Bool("abort", "abort the batch; its members still run, and the callback reports a failure"),
		"cancel": flags.Bool("cancel",
			"abort the batch, remove its waiting members and tell the running ones to stop, after confirmation; the "+
				"removal continues if you interrupt the command"),
		"delete": flags.Bool("delete", "delete the batch and its callback, after confirmation; its members still run"),
	}
	yes := flags.Bool("yes", "skip confirmation")

	operands, err := parseQueueArgs(flags, server, args, "[QUEUE]", "[NAME]")
	if err != nil {
		return err
	}
	actions := slices.DeleteFunc(slices.Collect(maps.Keys(chosen)), func(action string) bool { return !*chosen[action] })
	if len(actions) == 1 && len(operands) == 1 {
		operands = splitBatchReference(operands[0], server.Prefix())
	}

	run := batchesRun{server: server, asJSON: *asJSON, screen: cli.NewScreen(stdout, environ), stderr: stderr}
	switch {
	case len(actions) > 1:
		return cli.UsageError("batches: give only one of -close, -abort, -cancel and -delete")
	case len(actions) == 1 && len(operands) < 2:
		return cli.UsageError("batches: -%s needs QUEUE and NAME, or QUEUE:NAME", actions[0])
	case *chosen["cancel"]:
		err = run.cancel(ctx, operands[0], operands[1], *yes)
	case len(actions) == 1:
		err = run.change(ctx, operands[0], operands[1], actions[0], *yes)
	case len(operands) == 2:
		err = run.show(ctx, operands[0], operands[1])
	case len(operands) == 1:
		err = run.listOrShow(ctx, operands[0])
	default:
		err = run.list(ctx, batchesPath, "")
	}
	return err
}

// splitBatchReference returns the two parts of QUEUE:NAME, or else only text. A queue's name may have colons, also
// in its prefix.
func splitBatchReference(text, prefix string) []string {
	if colon := strings.LastIndexByte(text, ':'); colon > len(prefix) && colon < len(text)-1 {
		return []string{text[:colon], text[colon+1:]}
	}
	return []string{text}
}

// batchesRun is one run of qserver batches.
type batchesRun struct {
	server *remote.Server
	asJSON bool
	screen cli.Screen
	stderr io.Writer
}

// batchPath returns the URL of a batch, followed by part, such as "/close".
func batchPath(queue, name, part string) string {
	return queuePath(queue, "batches/"+url.PathEscape(name)+part)
}

// list prints the batches at path. scope ends the sentence that says that there are none.
func (r batchesRun) list(ctx context.Context, path, scope string) error {
	if r.asJSON {
		return printListJSON(ctx, r.server, path, "batches", r.screen)
	}

	list, err := fetchList[apitypes.Batch](ctx, r.server, path, "batches")
	if err != nil {
		return err
	}
	if len(list) == 0 {
		_, err := fmt.Fprintln(r.screen, "there are no unfinished batches"+scope)
		return err
	}
	return batchTable(list...).Write(r.screen)
}

// listOrShow lists the batches of the queue named text. If it has none, text may instead be a batch's QUEUE:NAME.
func (r batchesRun) listOrShow(ctx context.Context, text string) error {
	path, scope := queuePath(text, "batches"), " with a callback in the queue "+cli.Quoted(text)
	parts := splitBatchReference(text, r.server.Prefix())
	if len(parts) == 1 {
		return r.list(ctx, path, scope)
	}

	// An error recurs in the final request.
	if listed, _ := fetchList[apitypes.Batch](ctx, r.server, path, "batches"); len(listed) == 0 {
		batch, err := r.fetch(ctx, parts[0], parts[1])
		switch {
		case err == nil && r.asJSON: // a script expects the queue's list
			fmt.Fprintln(r.stderr, "for the JSON of one batch, give QUEUE and NAME as two arguments")
		case err == nil:
			return batchTable(batch).Write(r.screen)
		case refusedWith(err, http.StatusNotFound):
			scope += ", or with that name"
		}
	}
	return r.list(ctx, path, scope)
}

func (r batchesRun) show(ctx context.Context, queue, name string) error {
	batch, err := r.fetch(ctx, queue, name)
	if err != nil {
		return err
	}

	if r.asJSON {
		return json.NewEncoder(r.screen).Encode(batch)
	}
	return batchTable(batch).Write(r.screen)
}

// fetchOwn returns one batch from the endpoint for producers, which needs the permission put.
func (r batchesRun) fetchOwn(ctx context.Context, queue, name string) (batch apitypes.Batch, err error) {
	err = r.server.Send(ctx, http.MethodGet, batchPath(queue, name, ""), nil, &batch)
	return batch, err
}

// fetch returns one batch. For an operator who is not its producer, it uses the list.
func (r batchesRun) fetch(ctx context.Context, queue, name string) (batch apitypes.Batch, err error) {
	batch, err = r.fetchOwn(ctx, queue, name)
	if !refusedWith(err, http.StatusForbidden) {
		return batch, err
	}

	list, err := fetchList[apitypes.Batch](ctx, r.server, queuePath(queue, "batches"), "batches")
	if err != nil {
		return batch, err
	}
	if i := slices.IndexFunc(list, func(listed apitypes.Batch) bool { return listed.Name == name }); i >= 0 {
		return list[i], nil
	}

	err = fmt.Errorf("there is no batch %q: it has finished, or was never opened", queue+":"+name)
	return batch, cli.WithCode(cli.ExitNotDone, err)
}

// change closes, aborts or deletes a batch, and prints the result.
func (r batchesRun) change(ctx context.Context, queue, name, action string, yes bool) error {
	method, uri := http.MethodPost, batchPath(queue, name, "/"+action)
	if action == "delete" {
		method, uri = http.MethodDelete, batchPath(queue, name, "")
	}

	if action == "delete" && !yes {
		batch, err := r.fetch(ctx, queue, name)
		if err != nil {
			return err
		}

		question := fmt.Sprintf("delete the batch %s and its callback, with %d of %d members pending",
			cli.Quoted(batch.Batch), batch.Pending, batch.Total)
		if err := cli.Confirm(question, os.Stdin, r.stderr); err != nil {
			return err
		}
		uri = withQuery(uri, url.Values{"id": {fmt.Sprint(batch.ID)}})
	}

	response, err := requestJSON(ctx, r.server, method, uri, nil)
	if err != nil {
		return err
	}
	if r.asJSON {
		return json.NewEncoder(r.screen).Encode(response)
	}

	done := map[string]string{"close": "closed", "abort": "aborted", "delete": "deleted"}
	_, err = fmt.Fprintln(r.screen, "batch", cli.Quoted(queue+":"+name), done[action])
	return err
}

func batchTable(list ...apitypes.Batch) *cli.Table {
	table := cli.NewTable("batch", ">id", ">age", "state", ">done", ">dead", ">removed", "waits for")
	for _, batch := range list {
		if batch.Canceled {
			batch.State = "canceled"
		}
		table.Row(cli.Quoted(batch.Batch), fmt.Sprint(batch.ID), wording.Duration(batch.AgeMS).String(),
			cli.Printable(batch.State), fmt.Sprintf("%d/%d", batch.Done, batch.Total), fmt.Sprint(batch.Dead),
			fmt.Sprint(batch.Removed), batchWaitText(&batch))
	}
	return table
}

// batchWaitText says what keeps a batch from finishing, as in "close (aborts in 59m0s), 3 in rows".
func batchWaitText(batch *apitypes.Batch) string {
	var waits []string
	if batch.State == "open" {
		waits = append(waits, fmt.Sprintf("close (aborts in %v)", wording.Duration(batch.AbortsInMS)))
	}

	unlisted := batch.Pending
	for _, members := range batch.PendingIn {
		waits = append(waits, fmt.Sprintf("%d in %s", members.Count, queueName(members.QueueEscaped)))
		unlisted -= members.Count
	}
	if unlisted > 0 {
		waits = append(waits, fmt.Sprintf("%d in other queues", unlisted))
	}

	switch {
	case batch.Stopping > 0 && batch.Stopping == batch.Pending:
		return strings.Join(waits, ", ") + " to stop running"
	case batch.Canceled && batch.Pending > 0 && batch.Refusal != "":
		return strings.Join(waits, ", ") + " to be removed: " + cli.Printable(batch.Refusal)
	case batch.Canceled && batch.Pending > 0: // the status does not tell a running removal from a partial cancellation
		return strings.Join(waits, ", ") + " (if they stay, cancel again)"
	case len(waits) > 0:
		return strings.Join(waits, ", ")
	case batch.Refusal != "":
		return "the callback to be enqueued: " + cli.Printable(batch.Refusal)
	}
	return "the callback to be enqueued"
}

// writeBatchRows writes the batch of a member, or the result that a callback carries.
func writeBatchRows(msg *apitypes.Message, row func(name, value string)) {
	if msg.Batch != "" {
		row("batch", fmt.Sprintf("%s (ID %d)", cli.Quoted(msg.Batch), msg.BatchID))
	} else if msg.BatchID != 0 {
		row("batch", fmt.Sprintf("ID %d, finished or deleted", msg.BatchID))
	}

	if result := msg.BatchResult; result != nil {
		outcome := "succeeded"
		if result.Canceled {
			outcome = "canceled"
		} else if !result.Succeeded {
			outcome = "failed"
		}
		row("callback of", fmt.Sprintf("%s (ID %d), %s and %s: %d of %d done, %d dead, %d removed",
			cli.Quoted(result.Batch), result.ID, cli.Printable(result.State), outcome,
			result.Done, result.Total, result.Dead, result.Removed))
	}
}
