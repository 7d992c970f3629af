package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

// A leader whose disk hangs exits, so that another node takes over. That is useless while the others cannot store
// either, as when shared storage stalls. Their progress does not show which case it is, because a leader that cannot
// write sends them nothing. So it asks each of them to test its disk.

const (
	probeDisksAfter  = time.Second      // early enough for a result before hangsAfter
	diskProbeTimeout = time.Second      // a voter whose fsync takes longer would not do better
	maxExtraDiskWait = 27 * time.Second // bounds the outage if the probes fail for another reason
)

// checkHangingDisk returns why a leader whose oldest write has been pending for diskWait must exit, or nil. Disks do not
// all return at once from a common stall, so the timeout restarts when the other disks work again.
func (n *Node) checkHangingDisk(diskWait time.Duration) error {
	timeout := n.diskTimeout()
	othersWorkFor := time.Since(n.startedAt) - time.Duration(n.othersStalledAt.Load())
	if min(diskWait, othersWorkFor) <= timeout && diskWait <= timeout+maxExtraDiskWait {
		return nil
	}

	return fmt.Errorf("%w: a write has been pending for %v, and this server leads the cluster",
		ErrDisk, diskWait.Truncate(time.Second))
}

// diskProbeLoop keeps n.othersStalledAt current while this node leads and waits for its disk. It is separate from
// watchDisk, which must not wait for other nodes.
func (n *Node) diskProbeLoop() {
	stalled := false
	for n.awaitTick() {
		wasStalled := stalled
		waits := n.isElected() && n.longestDiskWait(n.attachedStore()) >= probeDisksAfter
		stalled = waits && !n.majorityStoresWithoutLeader()

		if stalled || wasStalled {
			n.othersStalledAt.Store(int64(time.Since(n.startedAt)))
		}
		if stalled && !wasStalled {
			n.warnSparingly("this server's disk stalls, but it keeps leading",
				"reason", "too few of the other servers can store anything")
		}
	}
}

// majorityStoresWithoutLeader reports whether enough other voters to elect a leader have working disks.
func (n *Node) majorityStoresWithoutLeader() bool {
	ctx, cancel := context.WithTimeout(n.ctx, diskProbeTimeout)
	defer cancel()

	others := n.otherVotersByProgress()
	var working atomic.Int64
	var wg sync.WaitGroup
	for _, voter := range others {
		wg.Go(func() {
			err := n.callPeer(ctx, http.MethodPost, hostPort(voter.Address), diskProbePath, nil, &struct{}{})
			if err == nil {
				working.Add(1)
			}
		})
	}
	wg.Wait()

	return int(working.Load()) > (len(others)+1)/2
}

var errDiskBusy = errors.New("an earlier write is still pending")

// serveDiskProbe responds with success once this node has written and fsynced something.
func (n *Node) serveDiskProbe(w http.ResponseWriter, _ *http.Request) {
	if n.longestDiskWait(n.attachedStore()) > diskProbeTimeout {
		respond(w, errDiskBusy)
		return
	}
	respond(w, n.rewriteVote())
}

// rewriteVote stores the current vote again, which needs no free space and changes nothing. It does not wait for an
// earlier write, so that probes cannot pile up.
func (n *Node) rewriteVote() error {
	if !n.votes.mu.TryLock() {
		return errDiskBusy
	}
	defer n.votes.mu.Unlock()

	if err := n.ctx.Err(); err != nil {
		return err // the file may be closed
	}

	err := n.votes.writeOlderCopy()
	if err != nil {
		n.votes.current.Number-- // the other copy is intact, so the next write must again begin with this one
	}
	return err
}
