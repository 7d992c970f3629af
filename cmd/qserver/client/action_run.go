package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/cmd/qserver/terminal"
	"qserver/internal/apitypes"
	"qserver/storage/settings"
)

// bulkCommand runs the action of purge, move, redrive or retries, and holds the flags that they share.
type bulkCommand struct {
	server         *remote.Server
	names          nameCheck
	queue          string
	yes            bool // also set for an action that needs no confirmation
	dryRun         bool
	asJSON         bool
	stdout, stderr io.Writer

	shownUnread int64      // the number of unread bodies that the preview has warned of
	offer       *moveOffer // nil unless the command is a purge
}

// bulkFlags declares the flags that all bulk commands share: -yes, -dry-run and those of queueFlags. Parsing them fills
// in the returned command, except for its queue, which the caller sets.
func bulkFlags(command, printsJSON string, environ []string, stdout, stderr io.Writer) (*cli.Flags, *bulkCommand) {
	flags := cli.NewFlags(command)
	bulk := &bulkCommand{stdout: stdout, stderr: stderr}

	common := flags.Group(cli.CommonFlags)
	common.BoolVar(&bulk.yes, "yes", "skip confirmation")
	common.BoolVar(&bulk.dryRun, "dry-run", "show the selected messages and change nothing, even with -yes")
	common.BoolVar(&bulk.asJSON, "json", printsJSON)
	bulk.server = remote.NewQueueServer(flags, environ)
	return flags, bulk
}

// parse is parseQueueArgs for the flags that bulkFlags has returned with c.
func (c *bulkCommand) parse(flags *cli.Flags, args []string, operandNames ...string) ([]string, error) {
	c.names = newNameCheck(c.server, args, c.stderr)
	return parseQueueArgs(flags, c.server, args, operandNames...)
}

// skipsConfirmation reports whether the action runs without a confirmation.
func (c *bulkCommand) skipsConfirmation() bool { return c.yes && !c.dryRun }

// showsSamples reports whether the preview lists sample jobs. An unattended run omits them, because a script's log
// would keep their contents even after an erasure.
func (c *bulkCommand) showsSamples() bool {
	return !c.skipsConfirmation() || terminal.File(c.stderr) != nil
}

// commentary returns where previews, progress and general hints go. A script that passes -yes and -json may parse both
// outputs together, so it gets none of them. Warnings about jobs that remain always go to c.stderr.
func (c *bulkCommand) commentary() io.Writer {
	if c.asJSON && c.skipsConfirmation() && terminal.File(c.stderr) == nil {
		return io.Discard
	}
	return c.stderr
}

// run previews request, performs it on the previewed messages that still match, and prints the result.
func (c *bulkCommand) run(ctx context.Context, request *bulkRequest) error {
	if err := c.prepare(ctx, request); err != nil {
		return err
	}

	switch {
	case c.dryRun:
		return c.runDry(ctx, request)
	case c.yes:
		return c.runWithoutConfirmation(ctx, request)
	}
	return c.runConfirmed(ctx, request)
}

// prepare validates the request's queues and resolves its filters.
func (c *bulkCommand) prepare(ctx context.Context, request *bulkRequest) error {
	if strings.Contains(request.To, "*") {
		return cli.UsageError("%s: expected the name of a single destination queue, without *", cli.Quoted(request.To))
	}

	if err := request.checkIDCount(); err != nil {
		return err
	}

	if err := c.names.refuseAmbiguous(ctx, settings.Scope{Name: c.queue}); err != nil {
		return err
	}
	c.names.warnAmbiguousUnused(ctx, c.queue)

	destination := c.names
	destination.stderr = c.commentary() // the jobs do move, so this is only a hint
	destination.warnAmbiguousUnused(ctx, request.To)

	if err := request.resolveBatchFilter(ctx, c.server, c.queue, c.commentary()); err != nil {
		return err
	}
	if err := request.resolveErrorFilter(ctx, c.server, c.queue); err != nil {
		return err
	}
	if err := request.checkJobSelectors(); err != nil {
		return err
	}

	return request.warnOfDelayed(ctx, c.server, c.queue, c.stderr)
}

// runDry prints the preview as the command's result. It sends only GET requests.
func (c *bulkCommand) runDry(ctx context.Context, request *bulkRequest) error {
	preview, err := c.preview(ctx, request)
	if err != nil {
		return err
	}

	if err := c.checkServer(ctx, request); err != nil {
		fmt.Fprintln(c.stderr, "without -dry-run, this would be refused:", err)
	}
	if c.asJSON {
		return preview.writeJSON(c.stdout)
	}

	width := terminalWidth(c.stdout)
	verdict := fold("dry run: this would "+preview.describeAction(), width)
	_, err = fmt.Fprintln(c.stdout, preview.text(width)+verdict)
	fmt.Fprint(c.stderr, c.offer.text(preview, c.server))
	c.hintRemaining(ctx, request)
	if preview.Count.Count == 0 {
		request.hintWiderSearch(c.stderr)
	}
	return err
}

// runConfirmed shows which messages the request selects, asks the user for confirmation, and then performs it.
func (c *bulkCommand) runConfirmed(ctx context.Context, request *bulkRequest) error {
	preview, err := c.preview(ctx, request)
	if err != nil {
		return err
	}
	c.showPreview(preview)

	previewed := preview.Count.Count
	if previewed == 0 && request.Do != "purge" {
		nothingDone := apitypes.Action{
			Queue:  c.queue,
			Do:     request.Do,
			State:  request.State,
			Unread: preview.Unread,
			Ended:  true,
		}
		return c.finish(ctx, request, previewed, nothingDone)
	}

	// Do not ask about an action that the server would refuse, as for lack of permission.
	if err := c.checkServer(ctx, request); err != nil {
		return err
	}
	fmt.Fprint(c.stderr, c.offer.text(preview, c.server))
	question := fold(preview.describeAction(), terminalWidth(c.stderr)-len("? [y/n] yes"))
	if err := cli.Confirm(question, os.Stdin, c.stderr); err != nil {
		return err
	}

	request.limitToPreview(preview.Selection, previewed)
	return c.perform(ctx, request, previewed)
}

// showPreview prints the preview of an action that is about to run, unless a script wants only JSON.
func (c *bulkCommand) showPreview(preview *actionPreview) {
	if c.commentary() == io.Discard {
		return
	}

	fmt.Fprint(c.stderr, preview.text(terminalWidth(c.stderr)))
	if preview.Unread != nil {
		c.shownUnread = *preview.Unread
	}
}

// limitToPreview limits b to the previewed messages, which the server identifies by the token selection. An older
// server returns no token, and can only check that their number is still the same.
func (b *bulkRequest) limitToPreview(selection string, previewed int64) {
	b.Selection = selection
	mayIncludeNewMessages := selection == "" && b.IDs == nil
	if mayIncludeNewMessages && !b.onlySetsGroupLimit() {
		b.Expect = &previewed
	}
}

// runWithoutConfirmation prints a preview and performs the action without asking. The preview is only informational, so
// if it fails or becomes outdated, the action is requested without it.
func (c *bulkCommand) runWithoutConfirmation(ctx context.Context, request *bulkRequest) error {
	preview, err := c.preview(ctx, request)
	if err != nil {
		return c.performWithoutPreview(ctx, request, err)
	}
	c.showPreview(preview)

	request.Selection = preview.Selection // a token that limits the action to the previewed messages
	err = c.perform(ctx, request, preview.Count.Count)
	if request.Selection != "" && selectionOutdated(err) {
		// Do not show err. It may say that nothing was changed, but the action is about to run.
		return c.performWithoutPreview(ctx, request, errors.New("its selection had expired or grown"))
	}
	return err
}

// performWithoutPreview runs an action whose preview has failed with previewErr. It prints previewErr only if the
// action starts. Otherwise the action's own error usually says the same.
func (c *bulkCommand) performWithoutPreview(ctx context.Context, request *bulkRequest, previewErr error) error {
	request.Selection = ""
	action, err := runAction(ctx, c.server, queuePath(c.queue, "actions"), request, cli.NewProgress(c.commentary()))

	started := err == nil || action.ID != ""
	if started {
		fmt.Fprintln(c.commentary(), "the action was not limited by a preview:", previewErr)
	}
	if err != nil {
		return err
	}

	const nonePreviewed = 0
	return c.finish(ctx, request, nonePreviewed, action)
}

// selectionOutdated reports whether the server did not start an action because it has forgotten the preview, or because
// the messages were too many to list and their number has grown.
func selectionOutdated(err error) bool { return remote.RefusedAs(err, apitypes.CodeSelectionOutdated) }

// perform runs request on the server and prints its result. previewed is the number of messages that the user saw.
func (c *bulkCommand) perform(ctx context.Context, request *bulkRequest, previewed int64) error {
	action, err := runAction(ctx, c.server, queuePath(c.queue, "actions"), request, cli.NewProgress(c.commentary()))
	if !c.yes {
		err = explainCountChange(err)
	}
	if err != nil {
		return err
	}

	if extra := action.Done - previewed; extra > 0 {
		noun := cli.Plural(int(extra), "message")
		fmt.Fprintf(c.commentary(), "the action included %d more %s than the preview counted\n", extra, noun)
	}

	// If the queue has other messages than the selected ones, the server turns a purge into a delete.
	if request.Do == "purge" && action.Do == "delete" {
		fmt.Fprintln(c.stderr, "messages that arrived after the question were kept")
		request = &bulkRequest{Do: "delete", State: apitypes.Live}
	}
	return c.finish(ctx, request, previewed, action)
}

// finish prints the result of an action and its hints, and returns an error if the action has left out messages.
func (c *bulkCommand) finish(ctx context.Context, request *bulkRequest, previewed int64, action apitypes.Action) error {
	found := action.Done + action.Left + action.Failed
	noMatch := request.Filter.Search != nil && previewed == 0 && found == 0

	var printErr error
	if noMatch && !c.asJSON { // one line covers all states
		_, printErr = fmt.Fprintln(c.stdout, request.resultText(c.queue, action))
	} else {
		printErr = request.printResult(c.stdout, c.queue, action, c.asJSON)
	}

	fewerThanPreviewed := request.Selection != "" && found < previewed
	if fewerThanPreviewed && request.selectedState() != apitypes.Live {
		fmt.Fprintf(c.stderr,
			"the action left out %d of the %d: delivered, retried, removed or otherwise changed since the preview\n",
			previewed-found, previewed)
	}
	if noMatch {
		request.hintWiderSearch(c.commentary())
	}

	deletedBySearch := request.Do == "delete" && request.Filter.Search != nil
	if deletedBySearch && action.Error == "" {
		c.hintRemainingMatches(ctx, request, action.Done)
	} else {
		c.hintRemaining(ctx, request)
	}

	if err := request.incompleteError(c.server.TypedName(c.queue), action); err != nil {
		return err
	}
	return printErr
}
