package client

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
)

func peekCommand() cli.Command {
	return cli.Command{
		Name:  "peek",
		Usage: "QUEUE [ID] [flags]",
		Short: "inspect messages without reserving them",
		Help: `Prints messages without affecting their reservations, order or delivery counts.

  qserver peek mail                    the next messages to be delivered
  qserver peek mail -state reserved    messages held by workers, and for how long
  qserver peek mail -state all -filter ann@
                                       search messages in every state
  qserver peek mail 17 -raw >job.json  save the exact body of one message

  -state ready|reserved|delayed|dead|all
                   select messages in this state (ready)
` + jobHelp + caseHelp + `  -filter TEXT     only messages whose body, error or trace contains TEXT
  -group NAME      only messages of this message group
  -key KEY         instead of ID: the newest live message with this job key
  -n NUMBER        maximum number of messages per state; 0 for all (10)
  -raw             print only the exact body; without ID, use the first match
` + serverHelp + `  -json            print JSON, one message per line, as in /api/v1
`,
		Run: peek,
	}
}

func peek(ctx context.Context, args, environ []string, stdout, stderr io.Writer) error {
	flags, r, asJSON := commonFlags("peek", environ)
	raw := flags.Bool("raw", false, "")
	state := flags.String("state", "ready", "")
	filter := flags.String("filter", "", "")
	var selected actionBody
	selected.declareJob(flags)
	selected.declareCase(flags)
	var group, key *string
	flags.Func("key", "", nameFlag(&key))
	flags.Func("group", "", nameFlag(&group))
	limit := 10
	flags.Func("n", "", cli.Number(&limit, 0))
	operands, err := cli.Parse(flags, args, "QUEUE", "[ID]")
	if err != nil {
		return err
	}
	if selected.selectsJobs() && (key != nil || len(operands) == 2) {
		return cli.UsageError("peek: -class and -search cannot be combined with ID or -key")
	}
	if err := checkGroupFilter(ctx, r, group); err != nil {
		return err
	}

	queue := operands[0]
	var groupName string
	if group != nil {
		groupName = *group
	}

	// A job key stands for the ID of its message, so look that up and continue as if it had been given.
	if key != nil {
		if len(operands) == 2 {
			return cli.UsageError("peek: give ID or -key, not both")
		}
		var job apitypes.KeyedJob
		if err := r.Send(ctx, http.MethodGet, keyPath(queue, *key), nil, &job); err != nil {
			return err
		}
		operands = append(operands, strconv.FormatUint(job.ID, 10))
	}

	// With an ID, print that one message.
	if len(operands) == 2 {
		var ids []uint64
		if err := messageIDs(&ids)(operands[1]); err != nil || len(ids) != 1 {
			return cli.UsageError("peek: expected the ID of one message, not %q (qserver peek -help)", operands[1])
		}
		if *raw {
			return writeBody(ctx, r, queue, groupName, ids[0], stdout)
		}
		var m apitypes.Message
		if err := decodeOrPrint(ctx, r, http.MethodGet, messagePath(queue, groupName, ids[0], ""), nil, &m, *asJSON, stdout); err != nil || *asJSON {
			return err
		}
		return writeMessage(stdout, &m)
	}

	// Otherwise list the matches in each state. -raw stops at the first one.
	selected.Filter.Text = *filter
	selected.Filter.Group = group
	selected.State = *state
	query := selected.query()
	states := []string{*state}
	if *state == "all" {
		states = []string{"ready", "reserved", "delayed", "dead"}
	}

	written := 0
	for _, state := range states {
		query.Set("state", state)
		if *raw {
			if found, err := writeFirstBody(ctx, r, queue, query, stdout, stderr); err != nil || found {
				return err
			}
			continue
		}
		found, err := writeMessages(ctx, r, queue, query, limit, *asJSON, stdout, stderr)
		if err != nil {
			return err
		}
		written += found
	}

	selectsLikePurge := selected.selectsJobs() || group != nil
	if selectsLikePurge && !*raw && !isSet(flags, "state") {
		fmt.Fprintln(stderr, "only ready messages are listed; add -state all for the others, or preview a purge with qserver purge -dry-run")
	}
	if written > 0 {
		return nil
	}

	noMatchErr := fmt.Errorf("%s has no matching message that is %s", cli.Quoted(queue), strings.Join(states, " or "))
	defer selected.hintWiderSearch(stderr)
	if *raw {
		return cli.WithCode(cli.ExitNotDone, noMatchErr)
	}
	_, err = fmt.Fprintln(stderr, noMatchErr)
	return err
}

// writeFirstBody writes the body of the first message that the query finds, if there is one.
func writeFirstBody(ctx context.Context, r *remote.Server, queue string, query url.Values, stdout, stderr io.Writer) (found bool, err error) {
	var first []apitypes.Message
	_, _, err = readMessages(ctx, r, queue, query, 1, stderr, func(rows []json.RawMessage) (err error) {
		first, err = remote.Decode[apitypes.Message](rows) // may be empty, because each page searches only part of the queue
		return err
	})
	if len(first) == 1 {
		return true, writeBody(ctx, r, queue, first[0].Group, first[0].ID, stdout)
	}
	return false, err
}

// messagePath returns the URL of a message, followed by part, such as "/body". group is "" if it is not known.
func messagePath(queue, group string, id uint64, part string) string {
	uri := queuePath(queue, "messages/"+strconv.FormatUint(id, 10)+part)
	if group == "" {
		return uri
	}
	return withQuery(uri, url.Values{"group": {group}})
}

func writeBody(ctx context.Context, r *remote.Server, queue, group string, id uint64, stdout io.Writer) error {
	answer, err := r.Open(ctx, http.MethodGet, messagePath(queue, group, id, "/body"), "", nil)
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	body, err := io.ReadAll(answer.Body)
	if err == nil {
		_, err = stdout.Write(bodyFor(stdout, body))
	}
	return err
}
