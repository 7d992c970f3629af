package setup

import (
	"bytes"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"qserver/access/revisions"
	"qserver/cmd/qserver/cli"
)

// A bundle's revision rises with each change of its content, so that a node can refuse an outdated bundle. It is the
// time of the change in Unix milliseconds, because a count would start again after the loss of the setup directory.
// Release 1.6 counted only the changes of the plan, so its revisions are lower than any time.

// revisionFile holds the highest revision that a node has installed.
const revisionFile = "revision"

// historyFile lists the earlier revisions of a setup directory's bundle, oldest first. It exists only among the
// bundle's files, where release 1.6 ignores it.
const historyFile = "history"

// setRevision gives b the revision of the previous bundle if both have the same content, and otherwise a higher one.
func (b *bundle) setRevision(previous *bundle, now time.Time) {
	b.Plan.Revision = previous.Plan.Revision
	history, hasHistory := previous.Files[historyFile]
	if hasHistory {
		b.Files[historyFile] = history
	}
	if reflect.DeepEqual(b, previous) {
		return
	}

	b.Plan.Revision = max(previous.Plan.Revision+1, now.UnixMilli())
	if previous.Plan.Revision > 0 {
		b.Files[historyFile] = slices.Concat(history, formatRevision(previous.Plan.Revision))
	}
}

// checkFollows returns an error if b may lack changes that a node has got with the installed revision, such as a
// revoked password. A bundle from an outdated copy of the setup directory may be later, but its history has a gap.
func (b *bundle) checkFollows(installed int64) error {
	const advice = "see docs/init.md#if-a-node-refuses-the-bundle"
	if b.Plan.Revision < installed {
		return fmt.Errorf("the bundle %s is older than the installed one %s: use the current bundle, or %s",
			describeRevision(b.Plan.Revision), describeRevision(installed), advice)
	}

	// A directory that was recreated after its loss knows nothing of the revisions before its first.
	history := b.history()
	if installed > history[0] && !slices.Contains(history, installed) {
		return fmt.Errorf("the bundle is from an outdated copy of the setup directory, which lacks the changes in the "+
			"installed bundle %s: use the current directory, or %s", describeRevision(installed), advice)
	}
	return nil
}

// history returns the earlier revisions of b, followed by its own.
func (b *bundle) history() (history revisions.History) {
	for field := range strings.FieldsSeq(string(b.Files[historyFile])) {
		revision, _ := strconv.ParseInt(field, 10, 64) // only setRevision writes it
		history = append(history, revision)
	}
	return append(history, b.Plan.Revision)
}

// readRevision returns the content of a node's revisionFile, which release 1.6 did not write.
func readRevision(path string) (revision int64, exists bool, err error) {
	content, exists, err := readIfExists(path)
	if err != nil || !exists {
		return 0, false, err
	}

	revision, err = strconv.ParseInt(string(bytes.TrimSpace(content)), 10, 64)
	if err != nil {
		err := fmt.Errorf("%s does not hold a number: remove it, and repeat the command with the current bundle", path)
		return 0, false, cli.WithCode(cli.ExitConfig, err)
	}
	return revision, true, nil
}

// formatRevision returns the content of a revisionFile.
func formatRevision(revision int64) []byte { return fmt.Appendf(nil, "%d\n", revision) }

// describeRevision returns words such as "of 2027-01-02 15:04:05 UTC", which follow "the bundle".
func describeRevision(revision int64) string {
	const highestCount = 1_000_000
	if revision <= highestCount {
		return "from qserver 1.6"
	}
	return "of " + formatTime(time.UnixMilli(revision))
}
