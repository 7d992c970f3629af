package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"slices"
	"sync"
	"time"
)

// ErrCopy means that another process runs, or ran, as the same node. Node.Events delivers it when that is detected, and
// every later Open returns it.
var ErrCopy = errors.New("this data directory is a copy of another node's")

// refusal records that a copy was recognized. The copy keeps it in refusedFile, so that it cannot pass for a moved node
// while the original restarts. The other nodes keep it in memory, only to report it.
type refusal struct {
	ID       string `json:"id"`
	Original string `json:"original"` // address of the process that stays
	Copy     string `json:"copy"`     // address of the one that exits

	noted time.Time
}

// refusalReportedFor is how long a node reports a copy. It cannot learn when the operator has dealt with it.
const refusalReportedFor = time.Hour

// markSelfAsCopy marks this node's directory as a copy and tells the other nodes. It returns the error with which the
// node ends.
func (n *Node) markSelfAsCopy(original string, peers []Peer) error {
	report := refusal{ID: n.self.ID, Original: original, Copy: n.Address}
	if err := n.files.write(refusedFile, report); err != nil {
		n.Log.Error("cannot mark this data directory as a copy: do not start it again", "error", err)
	}

	ctx, cancel := context.WithTimeout(n.ctx, queryTimeout)
	defer cancel()

	var wg sync.WaitGroup
	for _, peer := range peers {
		wg.Go(func() {
			// The report only adds a warning to the status, so it may be lost.
			_ = n.callPeer(ctx, http.MethodPost, peer.Address, refusedCopyPath, report, &struct{}{})
		})
	}
	wg.Wait()

	return n.files.copyError(original)
}

// requireNotRefused fails if this directory has been recognized as a copy.
func (f files) requireNotRefused() error {
	report := refusal{Original: "another address"} // the wording to use if the file is corrupt
	found, err := f.read(refusedFile, &report)
	if found || errors.Is(err, errFileCorrupt) {
		return f.copyError(report.Original)
	}

	return err
}

// copyError returns ErrCopy with advice for the operator. original is the address of the node that was copied.
func (f files) copyError(original string) error {
	return fmt.Errorf("%w: the same node was found running at %s, and two of them could elect two leaders. "+
		"Keep this data; to add a node, use an empty data directory. "+
		"If the other one is gone for good, see %s before you remove the file %s",
		ErrCopy, original, movedNodeDocs, filepath.Join(f.dir, refusedFile))
}

// serveRefusedCopy receives the report of a process that was started on a copy of a member's data directory, and is
// exiting for that reason. The report is kept for the cluster's status.
func (n *Node) serveRefusedCopy(w http.ResponseWriter, request *http.Request) {
	const maxBodyBytes = 64 << 10
	body := io.LimitReader(request.Body, maxBodyBytes)

	var report refusal
	if err := json.NewDecoder(body).Decode(&report); err != nil {
		respond(w, err)
		return
	}

	n.noteRefusal(report)
	respond(w, nil)
}

// noteRefusal records, for RefusedCopies, that a copy of a member was refused. Both the leader and the copy report it,
// so a refusal is not logged if it comes within a minute of the previous one.
func (n *Node) noteRefusal(report refusal) {
	isMember := slices.ContainsFunc(n.members(), func(member Member) bool { return member.ID == report.ID })
	if !isMember {
		return
	}

	report.noted = time.Now()
	n.mu.Lock()
	previous := n.refusals[report.ID]
	n.refusals[report.ID] = report
	n.mu.Unlock()

	if time.Since(previous.noted) > time.Minute {
		n.Log.Warn("a copy of a member was refused", "member", report.Original, "copy", report.Copy)
	}
}

// RefusedCopies returns a warning for each member whose data directory was copied and started as a second node in the
// last hour. The key is the member's address. It omits members that have moved since.
func (n *Node) RefusedCopies() map[string]string {
	members := n.members()
	warnings := make(map[string]string)

	n.mu.Lock()
	defer n.mu.Unlock()

	for _, member := range members {
		report := n.refusals[member.ID]
		if report.Original == member.Address && time.Since(report.noted) < refusalReportedFor {
			warnings[member.Address] = fmt.Sprintf(
				"%s: a copy of its data directory was started at %s and refused. Keep the copy stopped, and see %s",
				member.Address, report.Copy, movedNodeDocs)
		}
	}

	return warnings
}
