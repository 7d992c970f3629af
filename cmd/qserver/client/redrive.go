package client

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
	"qserver/storage/settings"
)

func redriveCommand() cli.Command {
	return cli.Command{
		Name:  "redrive",
		Usage: "QUEUE [flags]",
		Short: "retry dead letters",
		Help: `Makes a queue's dead letters ready again and resets their delivery counts. Messages that die during
the redrive stay dead. To cancel, press Ctrl-C or use -stop from another terminal; completed work is
not undone. Releasing a reserved message does not count as a failed attempt. Expired messages are
skipped unless -error expired or -id selects them. You are asked to confirm a deletion, and a
release without -id.

  qserver redrive mail
  qserver redrive mail -class 'App\Jobs\SendInvoice'
  qserver redrive mail -error 'SMTP ‹n› try later' -rate 50
  qserver redrive mail -state reserved -id 17    release a message from a hung worker
  qserver redrive mail -delete                   delete all dead letters, after confirmation
`,
		Run: redrive,
	}
}

// redrive implements qserver redrive, which makes a queue's dead letters, or its messages in another -state, ready
// again. With -delete it deletes them instead, and with -stop it cancels the bulk actions that are running on the
// queue.
func redrive(ctx context.Context, args, environ []string, stdout, stderr io.Writer) error {
	flags, bulk := bulkFlags("redrive", "print JSON, as in /api/v1", environ, stdout, stderr)
	var request bulkRequest
	flags.StringVar(&request.State, "state", "dead|delayed|reserved|ready", "dead",
		"select messages in this state; ready needs -delete or -to; delayed messages keep their delivery "+
			"counts unless they change queues")
	request.registerErrorFlag(flags, "dead letters", "dead")
	request.registerFlags(flags)
	flags.StringVar(&request.To, "to", "QUEUE", "", "send the messages to another queue")
	remove := flags.Bool("delete", "delete the messages instead")
	stop := flags.Bool("stop", "cancel any redrive or move running on the queue")

	operands, err := bulk.parse(flags, args, "QUEUE")
	if err != nil {
		return err
	}

	bulk.queue = operands[0]
	if *stop {
		allowedFlags := remote.Flags + " json stop yes"
		if err := cli.OnlyFlags(flags, "redrive -stop", allowedFlags); err != nil {
			return err
		}

		if err := stopActions(ctx, bulk.server, bulk.queue, bulk.asJSON, stdout); err != nil {
			return err
		}
		bulk.names.warnUnused(ctx, settings.Scope{Name: bulk.queue})
		return nil
	}

	if request.To, err = bulk.server.StoredQueue(request.To); err != nil {
		return err
	}
	request.Do = redriveAction(&request, *remove)

	// Ask before deleting, and before releasing jobs without -id, because workers may still be running them.
	releasesWithoutIDs := request.Do == "release" && request.IDs == nil
	needsConfirmation := request.Do == "delete" || releasesWithoutIDs
	if !needsConfirmation {
		bulk.yes = true
	}
	return bulk.run(ctx, &request)
}

// redriveAction returns the API's name for the action that -delete, -state and -to ask for.
func redriveAction(request *bulkRequest, remove bool) string {
	switch {
	case remove:
		return "delete"
	case request.State == "reserved" && request.To == "":
		return "release"
	default:
		return "redrive"
	}
}

// stopActions cancels every running bulk action on a queue, and prints how many there were.
func stopActions(ctx context.Context, server *remote.Server, queue string, asJSON bool, stdout io.Writer) error {
	rows, err := server.List(ctx, "/api/v1/actions", "actions")
	if err != nil {
		return err
	}
	actions, err := remote.Decode[apitypes.Action](rows)
	if err != nil {
		return err
	}

	stopped := 0
	for _, action := range actions {
		actionQueue, _ := url.PathUnescape(action.Escaped)
		if actionQueue != queue || action.Ended {
			continue
		}

		if err := server.Send(ctx, http.MethodDelete, "/api/v1/actions/"+action.ID, nil, &action); err != nil {
			return err
		}
		stopped++
	}

	if asJSON {
		return json.NewEncoder(stdout).Encode(map[string]int{"stopped": stopped})
	}
	_, err = fmt.Fprintf(stdout, "%d %s on %s stopped\n", stopped, cli.Plural(stopped, "action"), cli.Quoted(queue))
	return err
}
