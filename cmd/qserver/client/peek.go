package client

import (
	"bytes"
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
		Short: "inspect messages",
		Help: `Prints messages without affecting their reservations, order or delivery counts.

  qserver peek mail                    the next messages to be delivered
  qserver peek mail -state reserved    messages held by workers, and for how long
  qserver peek mail -state all -filter ann@
                                       search messages in every state
  qserver peek mail 17 -raw >job.json  save the exact body of one message
`,
		Run: peek,
	}
}

// peeker is one run of qserver peek.
type peeker struct {
	server         *remote.Server
	queue          string
	selected       bulkRequest
	stateGiven     bool // the command line has -state
	limit          int  // of messages per state; 0 for all
	raw, asJSON    bool
	stdout, stderr io.Writer
}

// peek implements qserver peek, which prints messages without reserving them: one by its job key or ID, or else those
// that match the flags.
func peek(ctx context.Context, args, environ []string, stdout, stderr io.Writer) error {
	flags := cli.NewFlags("peek")
	command := peeker{server: remote.NewQueueServer(flags, environ), stdout: stdout, stderr: stderr}
	command.registerFlags(flags)
	var key *string
	flags.Func("key", "KEY", "", "instead of ID: the newest live message with this job key", nameFlag(&key))

	operands, err := parseQueueArgs(flags, command.server, args, "QUEUE", "[ID]")
	if err != nil {
		return err
	}
	command.queue = operands[0]
	command.stateGiven = flags.Given("state")

	hasKey := key != nil
	hasID := len(operands) == 2
	if err := command.checkSelectors(hasKey, hasID); err != nil {
		return err
	}
	if err := command.selected.resolveBatchFilter(ctx, command.server, command.queue, io.Discard); err != nil {
		return err
	}

	switch {
	case hasKey:
		return command.printByKey(ctx, *key)
	case hasID:
		return command.printByIDOperand(ctx, operands[1])
	case command.raw:
		return command.printFirstMatchingBody(ctx)
	default:
		return command.printMatches(ctx)
	}
}

// checkSelectors returns a usage error if the selectors conflict.
func (p *peeker) checkSelectors(hasKey, hasID bool) error {
	selectsOneMessage := hasKey || hasID
	if selectsOneMessage && p.selected.hasJobFilter() {
		return cli.UsageError("peek: -class and -search cannot be combined with ID or -key")
	}
	if selectsOneMessage && p.selected.Filter.Batch != nil {
		return cli.UsageError("peek: -batch cannot be combined with ID or -key")
	}

	if hasKey && hasID {
		return cli.UsageError("peek: give ID or -key, not both")
	}
	return p.selected.checkIgnoreCase()
}

// printByIDOperand parses a message ID from the command line, and prints that message.
func (p *peeker) printByIDOperand(ctx context.Context, operand string) error {
	var ids []uint64
	parseIDs := messageIDsFlag(&ids)
	if err := parseIDs(operand); err != nil || len(ids) != 1 {
		return cli.UsageError("peek: expected the ID of one message, not %q (qserver peek -help)", operand)
	}

	return p.printByID(ctx, ids[0])
}

// registerFlags binds the flags of qserver peek, except -key, to p's fields.
func (p *peeker) registerFlags(flags *cli.Flags) {
	flags.Group(cli.CommonFlags).BoolVar(&p.asJSON, "json", "print JSON, one message per line, as in /api/v1")
	flags.BoolVar(&p.raw, "raw", "print only the exact body; without ID, use the first match")

	flags.StringVar(&p.selected.State, "state", "ready|reserved|delayed|dead|all", "ready",
		"select messages in this state")
	flags.StringVar(&p.selected.Filter.Text, "filter", "TEXT", "", filterDescription)
	p.selected.registerJobFlags(flags)
	p.selected.registerBatchFlag(flags)
	p.selected.registerGroupFlag(flags)
	flags.Func("n", "NUMBER", "10", "maximum number of messages per state; 0 for all", cli.Number(&p.limit, 0))
}

// printByKey looks up the newest live message that has a job key, and prints it.
func (p *peeker) printByKey(ctx context.Context, key string) error {
	var job apitypes.KeyedJob
	if err := p.server.Send(ctx, http.MethodGet, keyPath(p.queue, key), nil, &job); err != nil {
		return err
	}
	return p.printByID(ctx, job.ID)
}

// printByID requests one message of p.queue, and prints it as text, as JSON or, with -raw, as its exact body.
func (p *peeker) printByID(ctx context.Context, id uint64) error {
	group := ""
	if p.selected.Filter.Group != nil {
		group = *p.selected.Filter.Group
	}
	if p.raw {
		return writeBody(ctx, p.server, p.queue, group, id, p.stdout)
	}

	uri := messagePath(p.queue, group, id, "")
	raw, err := requestJSON(ctx, p.server, http.MethodGet, uri, nil)
	if err != nil {
		return err
	}
	if p.asJSON {
		return json.NewEncoder(p.stdout).Encode(raw)
	}

	var msg apitypes.Message
	if err := json.Unmarshal(raw, &msg); err != nil {
		return err
	}
	return writeMessage(p.stdout, &msg)
}

// printFirstMatchingBody prints the body of the first selected message. It fails if there is none.
func (p *peeker) printFirstMatchingBody(ctx context.Context) error {
	query := p.selected.query()
	for _, state := range p.states() {
		query.Set("state", state)
		found, err := writeFirstBody(ctx, p.server, p.queue, query, p.stdout, p.stderr)
		if err != nil {
			return err
		}
		if found {
			return nil
		}
	}

	p.selected.hintWiderSearch(p.stderr)
	return cli.WithCode(cli.ExitNotDone, p.noMatchError())
}

// printMatches lists the selected messages in each state. If there are none, it says so and still succeeds.
func (p *peeker) printMatches(ctx context.Context) error {
	query := p.selected.query()
	written := 0
	for _, state := range p.states() {
		query.Set("state", state)
		found, err := writeMessages(ctx, p.server, p.queue, query, p.limit, p.asJSON, p.stdout, p.stderr)
		if err != nil {
			return err
		}
		written += found
	}

	// qserver purge takes the same filters, but also deletes delayed messages. Warn a user who may take this list for
	// its preview.
	selectsLikePurge := p.selected.hasJobFilter() || p.selected.Filter.Group != nil || p.selected.Filter.Batch != nil
	if selectsLikePurge && !p.stateGiven {
		fmt.Fprintln(p.stderr, "only ready messages are listed; "+
			"add -state all for the others, or preview a purge with qserver purge -dry-run")
	}

	if written > 0 {
		return nil
	}

	_, err := fmt.Fprintln(p.stderr, p.noMatchError())
	p.selected.hintWiderSearch(p.stderr)
	return err
}

// states returns the states that -state selects.
func (p *peeker) states() []string {
	if p.selected.State == "all" {
		return []string{"ready", "reserved", "delayed", "dead"}
	}
	return []string{p.selected.State}
}

func (p *peeker) noMatchError() error {
	states := strings.Join(p.states(), " or ")
	return fmt.Errorf("%s has no matching message that is %s", cli.Quoted(p.queue), states)
}

// writeFirstBody writes the body of the first message that the query finds, if there is one.
func writeFirstBody(
	ctx context.Context, server *remote.Server, queue string, query url.Values, stdout, stderr io.Writer,
) (found bool, err error) {
	var messages []apitypes.Message
	decodePage := func(rows []json.RawMessage) (err error) {
		// A page may be empty, because each one searches only part of the queue.
		messages, err = remote.Decode[apitypes.Message](rows)
		return err
	}

	const limit = 1
	_, _, err = readMessages(ctx, server, queue, query, limit, stderr, decodePage)
	if len(messages) != limit {
		return false, err
	}

	first := &messages[0]
	return true, writeBody(ctx, server, queue, first.Group, first.ID, stdout)
}

// messagePath returns the URL of a message, followed by part, such as "/body". group is "" if it is not known.
func messagePath(queue, group string, id uint64, part string) string {
	uri := queuePath(queue, "messages/"+strconv.FormatUint(id, 10)+part)
	if group == "" {
		return uri
	}
	return withQuery(uri, url.Values{"group": {group}})
}

// writeBody downloads one message's body and writes it to stdout, escaped if that is a terminal.
func writeBody(ctx context.Context, server *remote.Server, queue, group string, id uint64, stdout io.Writer) error {
	uri := messagePath(queue, group, id, "/body")
	response, err := server.Open(ctx, http.MethodGet, uri, "", nil)
	if err != nil {
		return err
	}
	defer response.Body.Close()

	body := bytes.NewBuffer(make([]byte, 0, min(max(response.ContentLength, 0), largestBody)+bytes.MinRead))
	if _, err := body.ReadFrom(response.Body); err != nil {
		return err
	}

	_, err = stdout.Write(escapeIfTerminal(stdout, body.Bytes()))
	return err
}
