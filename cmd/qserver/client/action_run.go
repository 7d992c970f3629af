package client

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
	"qserver/internal/terminal"
)

const dryRunHelp = `  -dry-run         show the selected messages and change nothing, even with -yes
`

// bulkCommand runs the action of purge, move, redrive or retries, and holds the flags that they share.
type bulkCommand struct {
	server         *remote.Server
	queue          string
	yes            bool // also set for an action that needs no confirmation
	dryRun         bool
	asJSON         bool
	stdout, stderr io.Writer
}

// bulkFlags is commonFlags with -yes and -dry-run. The caller sets the command's queue.
func bulkFlags(command string, environ []string, stdout, stderr io.Writer) (*flag.FlagSet, *bulkCommand) {
	flags := cli.NewFlags(command)
	c := &bulkCommand{server: remote.NewServer(flags, environ), stdout: stdout, stderr: stderr}
	flags.BoolVar(&c.asJSON, "json", false, "")
	flags.BoolVar(&c.yes, "yes", false, "")
	flags.BoolVar(&c.dryRun, "dry-run", false, "")
	return flags, c
}

// skipsConfirmation reports whether the action runs without a confirmation.
func (c *bulkCommand) skipsConfirmation() bool { return c.yes && !c.dryRun }

// showsSamples reports whether the preview lists jobs. A script's log would keep their contents, even after an erasure.
func (c *bulkCommand) showsSamples() bool {
	return !c.skipsConfirmation() || terminal.File(c.stderr) != nil
}

// run previews b, performs it on the previewed messages that still match, and prints the result.
func (c *bulkCommand) run(ctx context.Context, b *bulkRequest) error {
	if err := c.prepare(ctx, b); err != nil {
		return err
	}

	switch {
	case c.dryRun:
		return c.runDry(ctx, b)
	case c.yes:
		return c.runWithoutConfirmation(ctx, b)
	}
	return c.runConfirmed(ctx, b)
}

// prepare resolves the selectors of b, and returns an error if the server would ignore one.
func (c *bulkCommand) prepare(ctx context.Context, b *bulkRequest) error {
	if strings.Contains(b.To, "*") {
		return cli.UsageError("%s: expected the name of a single destination queue, without *", cli.Quoted(b.To))
	}
	if err := checkGroupFilter(ctx, c.server, b.Filter.Group); err != nil {
		return err
	}
	if err := b.resolveErrorFilter(ctx, c.server, c.queue); err != nil {
		return err
	}
	if err := b.checkJobSelectors(ctx, c.server, c.queue); err != nil {
		return err
	}
	return b.warnOfDelayed(ctx, c.server, c.queue, c.stderr)
}

// runDry prints the preview as the command's result. It sends only GET requests, which change nothing in any release.
func (c *bulkCommand) runDry(ctx context.Context, b *bulkRequest) error {
	p, err := c.preview(ctx, b)
	if err != nil {
		return err
	}
	if err := c.checkServer(ctx, b); err != nil {
		fmt.Fprintln(c.stderr, "without -dry-run, this would be refused:", err)
	}
	if c.asJSON {
		return p.writeJSON(c.stdout)
	}

	_, err = fmt.Fprintf(c.stdout, "%sdry run: this would %s\n", p.text(), p.describeAction())
	if p.Count.Count == 0 {
		b.hintWiderSearch(c.stderr)
	}
	return err
}

// runConfirmed shows which messages the bulk action b selects, asks the user for confirmation, and then performs it.
func (c *bulkCommand) runConfirmed(ctx context.Context, b *bulkRequest) error {
	p, err := c.preview(ctx, b)
	if err != nil {
		return err
	}
	fmt.Fprint(c.stderr, p.text())

	previewed := p.Count.Count
	if previewed == 0 && b.Do != "purge" {
		nothingDone := apitypes.Action{Queue: c.queue, Do: b.Do, State: b.State, Unread: p.Unread, Ended: true}
		return c.finish(ctx, b, previewed, nothingDone)
	}

	// Do not ask about an action that the server would refuse, as for lack of permission.
	if err := c.checkServer(ctx, b); err != nil {
		return err
	}
	if err := cli.Confirm(p.describeAction(), os.Stdin, c.stderr); err != nil {
		return err
	}

	b.limitToPreview(p.Selection, previewed)
	return c.perform(ctx, b, previewed)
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
func (c *bulkCommand) runWithoutConfirmation(ctx context.Context, b *bulkRequest) error {
	p, err := c.preview(ctx, b)
	if err != nil {
		return c.performWithoutPreview(ctx, b, err)
	}
	fmt.Fprint(c.stderr, p.text())

	b.Selection = p.Selection // a token that limits the action to the previewed messages
	err = c.perform(ctx, b, p.Count.Count)
	if b.Selection != "" && selectionOutdated(err) {
		// Do not show err. It may say that nothing was changed, but the action is about to run.
		return c.performWithoutPreview(ctx, b, errors.New("its selection had expired or grown"))
	}
	return err
}

// performWithoutPreview runs an action whose preview has failed with previewErr. It prints previewErr only if the
// action starts. Otherwise the action's own error usually says the same.
func (c *bulkCommand) performWithoutPreview(ctx context.Context, b *bulkRequest, previewErr error) error {
	b.Selection = ""
	action, err := runAction(ctx, c.server, queuePath(c.queue, "actions"), b, cli.NewProgress(c.stderr))
	started := err == nil || action.ID != ""
	if started {
		fmt.Fprintln(c.stderr, "the action was not limited by a preview:", previewErr)
	}
	if err != nil {
		return err
	}

	const nonePreviewed = 0
	return c.finish(ctx, b, nonePreviewed, action)
}

// selectionOutdated reports whether the server did not start an action because it has forgotten the preview, or because
// the messages were too many to list and their number has grown.
func selectionOutdated(err error) bool {
	refused, ok := errors.AsType[*remote.RefusedError](err)
	return ok && (refused.Count != nil || strings.Contains(refused.Text, "selection has expired"))
}

// perform runs b on the server and prints its result. previewed is the number of messages that the user saw.
func (c *bulkCommand) perform(ctx context.Context, b *bulkRequest, previewed int64) error {
	action, err := runAction(ctx, c.server, queuePath(c.queue, "actions"), b, cli.NewProgress(c.stderr))
	if !c.yes {
		err = explainCountChange(err)
	}
	if err != nil {
		return err
	}

	if more := action.Done - previewed; more > 0 {
		fmt.Fprintf(c.stderr, "the action included %d more %s than the preview counted\n", more, cli.Plural(int(more), "message"))
	}
	if b.Do == "purge" && action.Do == "delete" { // the server deletes the selected messages if the queue has others
		fmt.Fprintln(c.stderr, "messages that arrived after the question were kept")
		b = &bulkRequest{Do: "delete", State: apitypes.Live}
	}
	return c.finish(ctx, b, previewed, action)
}

// finish prints the result of an action and its hints, and returns an error if the action has left out messages.
func (c *bulkCommand) finish(ctx context.Context, b *bulkRequest, previewed int64, action apitypes.Action) error {
	err := b.printResult(c.stdout, c.queue, action, c.asJSON)

	found := action.Done + action.Left + action.Failed
	if b.Selection != "" && found < previewed && b.selectedState() != apitypes.Live {
		fmt.Fprintf(c.stderr, "the action left out %d of the %d: delivered, retried, removed or otherwise changed since the preview\n",
			previewed-found, previewed)
	}
	if previewed == 0 && found == 0 {
		b.hintWiderSearch(c.stderr)
	}
	if b.Do == "delete" && b.Filter.Search != nil && action.Error == "" {
		b.hintRemainingMatches(ctx, c.server, c.queue, c.stderr)
	}
	return cmp.Or(b.incompleteError(c.queue, action), err)
}
