package client

import (
	"context"
	"encoding/json"
	"errors"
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
	"qserver/internal/apitypes"
	"qserver/internal/value"
)

// bulkRequest is the request for a bulk action, such as redrive or delete, on the selected messages of a queue.
// Commands that only list messages use it to hold their selectors.
type bulkRequest apitypes.ActionRequest

// registerFlags registers -rate and the flags that select messages, except -state and -error.
func (b *bulkRequest) registerFlags(flags *cli.Flags) {
	b.registerJobFlags(flags)
	flags.Func("filter", "TEXT", "", filterDescription, func(text string) error {
		b.Filter.Text = text
		if text == "" { // perhaps a script's variable is not set
			return errors.New("an empty filter matches every message; to select all of them, omit the flag")
		}
		return nil
	})

	b.registerGroupFlag(flags)
	b.registerBatchFlag(flags)
	b.registerIDFlag(flags)
	flags.Func("rate", "NUMBER", "", "maximum messages per second (default unlimited)", value.Rate(&b.Rate))
}

// describeSelection describes the selected messages with their count and filters, as in "312 dead messages in mail with
// error Timeout".
func (b *bulkRequest) describeSelection(queue string, count int64) string {
	text := b.describeCount(queue, count)

	if b.Filter.Error != nil {
		text += " with error " + cli.Quoted(*b.Filter.Error)
	}
	if b.Filter.Text != "" {
		text += " with text " + cli.Quoted(b.Filter.Text)
	}
	if b.Filter.Search != nil {
		text += " matching " + cli.Printable(*b.Filter.Search)
	}
	if b.Filter.IgnoreCase {
		text += " (ignoring case)"
	}

	return text
}

// withClasses appends the number of messages in each job class, if known, to what, the text of a confirmation prompt.
func withClasses(what string, breakdown apitypes.Breakdown) string {
	if counts := classCounts(breakdown); counts != nil {
		return what + " (" + strings.Join(counts, ", ") + ")"
	}
	return what
}

// describeCount describes the selected messages briefly, as in "312 dead messages in mail".
func (b *bulkRequest) describeCount(queue string, count int64) string {
	noun := cli.Plural(int(count), "message")
	text := fmt.Sprintf("%d %s %s", count, b.State, noun) + ofClassText(b.Filter.Class)
	if b.Filter.Group != nil {
		text += " of group " + cli.Quoted(*b.Filter.Group)
	}
	if b.Filter.Batch != nil {
		text += " of batch " + cli.Quoted(*b.Filter.Batch)
	}
	return text + " in " + cli.Quoted(queue)
}

// onlySetsGroupLimit reports whether b only changes group limits.
func (b *bulkRequest) onlySetsGroupLimit() bool {
	return b.GroupLimit != nil && b.State == apitypes.Live
}

// groupLimitText formats the new group limit, a JSON number or string, as in group_limit=3 or group_limit=ordered.
func (b *bulkRequest) groupLimitText() string {
	return "group_limit=" + strings.Trim(string(b.GroupLimit), `"`)
}

// destinationText describes the destination queue, with the new group limit if there is one.
func (b *bulkRequest) destinationText() string {
	if b.GroupLimit == nil {
		return cli.Quoted(b.To)
	}
	return cli.Quoted(b.To) + " with " + b.groupLimitText()
}

// selectedState returns the state of the messages that b acts on. A purge leaves b.State empty, and covers all live
// ones.
func (b *bulkRequest) selectedState() string {
	if b.Do == "purge" {
		return apitypes.Live
	}
	return b.State
}

// messageIDsFlag returns a flag parser that appends comma-separated message IDs to *ids, skipping duplicates.
func messageIDsFlag(ids *[]uint64) func(list string) error {
	return func(list string) error {
		for text := range strings.SplitSeq(list, ",") {
			id, err := strconv.ParseUint(text, 10, 64)
			if err != nil {
				return errors.New("expected message IDs, such as 17,18")
			}

			if !slices.Contains(*ids, id) {
				*ids = append(*ids, id)
			}
		}
		return nil
	}
}

// writeAction prints the result of an action for -json, which omits the escaped name and ends with the states.
func writeAction(w io.Writer, action apitypes.Action) error {
	action.Escaped = ""

	// The outer States hides the embedded one, which moves it to the end of the JSON object.
	output := struct {
		apitypes.Action
		States map[string]int64 `json:"states,omitempty"`
	}{Action: action, States: action.States}
	return json.NewEncoder(w).Encode(output)
}

// explainCountChange rewords the error of an action that the server refused because the number of matching messages
// differs from the one that the user confirmed. It returns any other error as it is.
func explainCountChange(err error) error {
	refused, ok := errors.AsType[*remote.RefusedError](err)
	if !ok || refused.Count == nil {
		return err
	}

	count := *refused.Count
	err = fmt.Errorf("nothing was changed: the selection now has %d %s; "+
		"run the command again, or pass -yes to skip this check", count, cli.Plural(int(count), "message"))
	return cli.WithCode(cli.ExitNotDone, err)
}

// errSkipped is wrapped by the error of an action that ran to its end, but left out some messages.
var errSkipped = errors.New("skipped")

// incompleteError returns an error if an action has left out some of its messages.
func (b *bulkRequest) incompleteError(typedQueue string, action apitypes.Action) error {
	if action.Error != "" {
		noun := cli.Plural(int(action.Left), "message")
		err := fmt.Errorf("%s; %d %s still %s", action.Error, action.Left, noun, b.State)
		return cli.WithCode(cli.ExitNotDone, err)
	}

	spansStates := b.State == apitypes.Live || b.State == apitypes.Waiting
	if spansStates && action.Failed > 0 {
		err := fmt.Errorf("%d %s %w while workers were retrying them; pause the queue and run the command again",
			action.Failed, cli.Plural(int(action.Failed), "message"), errSkipped)
		return cli.WithCode(cli.ExitNotDone, err)
	}

	idsNotDone := int64(len(b.IDs)) - action.Done // of those given with -id
	skipped := max(action.Failed, idsNotDone)
	if skipped > 0 && !b.onlySetsGroupLimit() {
		peekState := strings.Replace(b.State, apitypes.Waiting, "ready", 1)
		peekCommand := commandLine("peek", typedQueue, "-state", peekState)
		err := fmt.Errorf("%d %s %w: no longer %s, or unreadable; %s lists the remaining ones",
			skipped, cli.Plural(int(skipped), "message"), errSkipped, b.State, peekCommand)
		return cli.WithCode(cli.ExitNotDone, err)
	}

	return nil
}

var pastParticiples = map[string]string{"redrive": "redriven", "release": "released", "delete": "deleted", "bury": "buried"}

// printResult prints what the bulk action b has done, as in "12 dead messages in mail deleted". The state waiting
// covers both ready and delayed messages, which get a line each.
func (b *bulkRequest) printResult(w io.Writer, queue string, result apitypes.Action, asJSON bool) error {
	if b.State == apitypes.Waiting {
		return b.printReadyAndDelayed(w, queue, result, asJSON)
	}
	if asJSON {
		return writeAction(w, result)
	}

	_, err := fmt.Fprintln(w, b.resultText(queue, result))
	return err
}

// resultText says in one line what b has done.
func (b *bulkRequest) resultText(queue string, result apitypes.Action) string {
	if b.Do == "purge" {
		return fmt.Sprintf("%d %s removed from %s: %d ready, %d delayed, %d reserved",
			result.Done, cli.Plural(int(result.Done), "message"), cli.Quoted(queue),
			result.States["ready"], result.States["delayed"], result.States["reserved"])
	}

	messages := b.describeCount(queue, result.Done)
	switch {
	case b.onlySetsGroupLimit():
		return messages + " changed to " + b.groupLimitText()
	case b.To != "":
		return messages + " moved to " + b.destinationText()
	}
	return messages + " " + pastParticiples[b.Do]
}

// printReadyAndDelayed splits the result of an action on waiting messages by state, and prints each part.
func (b *bulkRequest) printReadyAndDelayed(w io.Writer, queue string, result apitypes.Action, asJSON bool) error {
	delayed := result.States["delayed"]

	part := *b
	part.State = "ready"
	result.State = "ready"
	result.Done -= delayed
	result.States = nil
	if err := part.printResult(w, queue, result, asJSON); err != nil {
		return err
	}

	part.State = "delayed"
	result.State = "delayed"
	result.Done = delayed
	result.Left = 0
	result.Failed = 0
	result.Unread = nil // the first line has it for both states
	return part.printResult(w, queue, result, asJSON)
}

// runAction starts an action and waits until it has finished. SIGINT and SIGTERM cancel the action. So does SIGHUP,
// because the user cannot interrupt the command once its terminal has closed.
func runAction(
	ctx context.Context, server *remote.Server, uri string, body *bulkRequest, progress *cli.Progress,
) (action apitypes.Action, err error) {
	request := *body
	request.To = ""
	request.ToEscaped = url.PathEscape(body.To) // JSON cannot carry arbitrary bytes

	countCtx, cancel := context.WithTimeout(ctx, countTimeout)
	defer cancel()
	if err := server.Send(countCtx, http.MethodPost, uri, request, &action); err != nil {
		return action, err
	}

	cancelSignals := []os.Signal{os.Interrupt, syscall.SIGTERM}
	if !signal.Ignored(syscall.SIGHUP) { // nohup ignores it
		cancelSignals = append(cancelSignals, syscall.SIGHUP)
	}
	interrupts := make(chan os.Signal, 1)
	signal.Notify(interrupts, cancelSignals...)
	defer signal.Stop(interrupts)

	watcher := actionWatcher{send: server.Send, prefix: server.Prefix(), progress: progress, interrupts: interrupts}
	err = watcher.watch(ctx, body.Do, &action)
	return action, err
}
