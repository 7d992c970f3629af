package storage

import (
	"context"
	"sync"
	"time"

	"qserver/internal/bulk"
)

// At full speed, a checkpoint holds a core for tens of milliseconds, and then gives the disk several MiB at once, which
// delays the log's next fsync. A checkpoint that nobody waits for is therefore paced: it rests between portions of
// work, and writes its pages back in portions.
//
// It holds treeMu and the tree's own writer lock meanwhile. Requests need the first to list, kick or back up messages,
// and the second to change the role or the format. treeLock.Lock and tree.Tree.Update suspend the pacing before they
// wait, so no request waits for a rest.

// Pacing stops well before producers are slowed down, so that the checkpoint has time to finish.
const (
	urgentMemoryPercent = 72 // a checkpoint is due at five eighths, and the throttle begins at three quarters
	urgentLagSegments   = 2  // see largeLagEighths
)

// treeLock is a mutex whose holder stops pausing as soon as another goroutine wants it.
type treeLock struct {
	sync.Mutex
	pacer    *bulk.Pacer
	workTime time.Duration // how long recent paced batches would have taken without their pauses
}

func (l *treeLock) Lock() {
	resume := l.pacer.Suspend()
	defer resume()
	l.Mutex.Lock()
}

// checkpointBatchPaced is checkpointBatch for the background loop, which ctx ends.
func (cp *checkpointer) checkpointBatchPaced(ctx context.Context, end uint64) (more bool, err error) {
	unlock := cp.lockTreePaced(ctx)
	defer unlock()
	return cp.checkpointBatchLocked(end)
}

// lockTreePaced takes treeMu, and paces the work under it until ctx is canceled or unlock is called.
func (cp *checkpointer) lockTreePaced(ctx context.Context) (unlock func()) {
	cp.treeMu.Lock()

	began, usedBefore := time.Now(), cp.admission.memoryUsed.Load()
	cp.treeMu.pacer.Begin(func() bool {
		return ctx.Err() != nil || cp.capacityIsShort() || cp.throttleIsNear(usedBefore, time.Since(began))
	})

	return func() {
		paused := cp.treeMu.pacer.End()
		cp.treeMu.workTime = max(time.Since(began)-paused, cp.treeMu.workTime/2) // some batches are nearly empty
		cp.treeMu.Unlock()
	}
}

// capacityIsShort reports whether memory, the log or the disk is getting short. That is so whenever a client or the
// timekeeper waits for capacity. The caller must hold treeMu.
func (cp *checkpointer) capacityIsShort() bool {
	a := cp.admission
	memoryShort := a.memoryReachesPercent(urgentMemoryPercent) || a.timersPostponed.Load()
	diskShort := a.diskLow.Load() || a.diskFull.Load()
	logLong := cp.ulog.Behind(cp.file.Base().Place) > urgentLagSegments*cp.opts.SegmentBytes
	return memoryShort || diskShort || logLong
}

// throttleIsNear reports whether memory fills so fast that producers would be throttled within the time that a batch
// takes. Its use has risen from usedBefore within elapsed. The caller must hold treeMu.
func (cp *checkpointer) throttleIsNear(usedBefore int64, elapsed time.Duration) bool {
	used, limit := cp.admission.memoryUsed.Load(), cp.admission.memoryLimit.Load()
	room := limit - throttleThreshold(limit) - used
	return float64(used-usedBefore)*cp.treeMu.workTime.Seconds() > float64(room)*elapsed.Seconds()
}
