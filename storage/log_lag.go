package storage

import (
	"sync/atomic"
	"time"
)

// A restart replays the records that are not in the tree yet. The memory limit does not bound those, because large
// bodies leave memory before they are checkpointed. Records with a body therefore wait while the checkpoint lags too
// far. The checkpoint starts at a lag of three segments at the latest. Large bodies wait from 3.5 segments and small
// ones from 4, so that producers of large bodies are slowed down while other queues keep their latency. Acks never
// wait.
const (
	largeLagEighths  = 28 // of Options.SegmentBytes
	smallLagEighths  = 32
	largeBodyBytes   = 4 << 10
	maxLargeBodyWait = time.Second // after that it counts as small, or a flood of small ones could starve it
)

// logLag is the state of that backpressure.
type logLag struct {
	checkpointerRunning atomic.Bool // the checkpointer's loop runs
	bytesUntilCheck     int64       // bytes that may be staged before the lag is measured again; guarded by the index lock
}

// checkLagLocked holds a producer back while the lag is too large. The lag is the number of log bytes that are not
// checkpointed yet, all of which a restart would have to replay.
//
// It returns nil if a message with a body of bodyBytes may be logged now. Otherwise it requests a checkpoint, and
// returns a channel to wait on before checking again. Large bodies are held back at a lower lag than small ones, unless
// they have already waited.
func (cm *committer) checkLagLocked(bodyBytes int64, waited bool) (retry <-chan struct{}) {
	a := cm.admission

	// Measure the lag only once enough bytes have been logged since the last time.
	a.lag.bytesUntilCheck -= bodyBytes + messageOverheadBytes
	if a.lag.bytesUntilCheck >= 0 {
		return nil
	}

	lagBytes := cm.ulog.Behind(cm.tree.logOffset)
	a.lag.bytesUntilCheck = cm.bytesUntilLagCheck(lagBytes)
	if lagBytes <= cm.lagLimit(bodyBytes, waited) {
		return nil
	}

	// The next checkpoint closes this channel. Get it before the check below, so that no wake-up is lost.
	retry, _ = a.watchCapacity()
	if !cm.checkpointCanReduceLagLocked() {
		return nil
	}

	a.wakeCheckpointer.notify()
	return retry
}

// checkpointCanReduceLagLocked reports whether checkpoints work, and have applied records left to write to the tree.
func (cm *committer) checkpointCanReduceLagLocked() bool {
	a := cm.admission
	checkpointsWork := a.lag.checkpointerRunning.Load() && !a.checkpointFailed.Load()
	treeIsBehind := cm.tree.lsn < cm.applied.Load()
	return checkpointsWork && treeIsBehind
}

// bytesUntilLagCheck returns how many bytes may be staged before the lag is measured again. lagBytes is the current
// lag: the part of the log that is not checkpointed yet.
func (cm *committer) bytesUntilLagCheck(lagBytes int64) int64 {
	segmentEighth := cm.opts.SegmentBytes / 8
	untilLargeBodiesWait := largeLagEighths*segmentEighth - lagBytes

	// Records without a body add to the lag uncounted, so measure at least 64 times per segment.
	maxInterval := segmentEighth / 8
	return min(untilLargeBodiesWait, maxInterval)
}

// lagLimit returns how many bytes of the log may await a checkpoint before a body of this size must wait. Large bodies
// are held back first. Once they have waited, they count as small, so that they cannot starve.
func (cm *committer) lagLimit(bodyBytes int64, waited bool) int64 {
	segmentEighth := cm.opts.SegmentBytes / 8
	if bodyBytes < largeBodyBytes || waited {
		return smallLagEighths * segmentEighth
	}
	return largeLagEighths * segmentEighth
}

// awaitCheckpoint holds back a record with a body of bodyBytes while too much of the log is not checkpointed: 4
// segments for a small body, and 3.5 for a large one. So that it cannot starve, a large body soon counts as small.
func (cm *committer) awaitCheckpoint(bodyBytes int64) {
	began := time.Now()
	for {
		cm.indexMu.Lock()
		treatAsSmall := time.Since(began) >= maxLargeBodyWait
		checkpointDone := cm.checkLagLocked(bodyBytes, treatAsSmall)
		cm.indexMu.Unlock()

		if checkpointDone == nil {
			return
		}
		<-checkpointDone
	}
}

// setCheckpointerRunning records whether the checkpointer's loop is running, and wakes the waiters.
func (a *admission) setCheckpointerRunning(running bool) {
	a.lag.checkpointerRunning.Store(running)
	a.wake()
}
