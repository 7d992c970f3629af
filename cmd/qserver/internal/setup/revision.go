package setup

import (
	"bytes"
	"fmt"
	"reflect"
	"strconv"
	"time"

	"qserver/cmd/qserver/cli"
)

// A bundle's revision rises with each change of its content, so that a node can refuse an outdated bundle. It is the
// time of the change in Unix milliseconds, because a count would start again after the loss of the setup directory.
// Release 1.6 counted only the changes of the plan, so its revisions are lower than any time.

// revisionFile holds the highest revision that a node has installed.
const revisionFile = "revision"

// setRevision gives b the revision of the previous bundle if both have the same content, and otherwise a higher one.
func (b *bundle) setRevision(previous *bundle, now time.Time) {
	b.Plan.Revision = previous.Plan.Revision
	if !reflect.DeepEqual(b, previous) {
		b.Plan.Revision = max(previous.Plan.Revision+1, now.UnixMilli())
	}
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
