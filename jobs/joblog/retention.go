package joblog

import (
	"errors"
	"slices"
	"time"

	"qserver/internal/apitypes"
)

// enforceSizeLimit removes the oldest closed files until at most maxFiles remain, and the log can stay within its size
// limit, w.Size.
func (w *writer) enforceSizeLimit() error {
	reservedBytes := stateBytes + 2*w.rotationSize() // the state file, a full active file and one compressed copy
	maxClosedBytes := w.Size - reservedBytes

	for len(w.closed) > 0 {
		withinLimits := len(w.closed) <= maxFiles && w.closedBytes <= maxClosedBytes
		if withinLimits {
			break
		}

		end := fromNanos(w.closed[0].to)
		if err := w.removeClosed(0); err != nil {
			return err
		}
		w.setCoverageStart(end)
	}

	return nil
}

// expiryInterval returns how often to remove expired entries, and thus how long an entry can outlast Age. Each expiry
// may rewrite a file, so it should be rare.
func (w *writer) expiryInterval() time.Duration {
	const shortest, longest = time.Second, 10 * time.Minute

	interval := max(w.Age/100, shortest)
	return min(interval, longest)
}

// expire removes the entries that are older than Age. After a failure the log stays open, and the next expiry tries again.
func (w *writer) expire() {
	if w.Age == 0 || w.stateFile == nil { // entries never expire, or the directory is not open
		return
	}

	if err := w.removeExpired(); err != nil {
		w.expiryWarnings.Do(func() {
			w.Log.Warn("the job log cannot remove some entries that are older than -job-log-age", "error", err)
		})
	}

	err := w.syncAndSaveState()
	w.handleResult(err)
}

// removeExpired deletes the files that have expired entirely, and rewrites those that have expired in part. It
// continues after an error, because deleting a whole file also works on a full disk.
func (w *writer) removeExpired() (err error) {
	now := time.Now().UTC()
	cutoff := now.Add(-w.Age).Truncate(time.Millisecond)

	// External log shippers tail the active file, so it is never rewritten. Rotating it at half the maximum age leaves
	// them time to finish.
	halfAgeAgo := now.Add(-w.Age / 2)
	if w.active.size > 0 && w.active.from < halfAgeAgo.UnixNano() {
		err = w.rotate()
	}

	// Check every file, because the clock may have been set back. The loop keeps the original slice while removals
	// replace w.closed, so each file's current index must be looked up.
	for _, logFile := range w.closed {
		switch {
		case logFile.to <= cutoff.UnixNano():
			i := slices.Index(w.closed, logFile)
			err = errors.Join(err, w.removeClosed(i))
		case logFile.from < cutoff.UnixNano():
			i := slices.Index(w.closed, logFile)
			err = errors.Join(err, w.rewrite(i, cutoff.UnixNano()))
		}
	}

	logStart := later(w.state.From, cutoff)
	logStart = earlier(logStart, now) // not in the future, even if the clock was set back
	w.setCoverageStart(logStart)
	return err
}

// removeClosed deletes the file w.closed[i]. It does not modify the slice's elements, which searches share.
func (w *writer) removeClosed(i int) error {
	logFile := w.closed[i]

	// A failed rewrite can leave both forms of the file.
	plainErr := w.remove(logFile.plainName())
	compressedErr := w.remove(logFile.compressedName())
	if err := errors.Join(plainErr, compressedErr); err != nil {
		return err
	}

	w.closedBytes -= logFile.size
	if i == 0 {
		w.closed = w.closed[1:]
		w.state.Removed = logFile.number
	} else {
		w.closed = slices.Concat(w.closed[:i], w.closed[i+1:])
	}

	return nil
}

// setCoverageStart sets the start of the log's period, and forgets the earlier gaps.
func (w *writer) setCoverageStart(from time.Time) {
	w.state.From = from

	endsBeforeStart := func(gap apitypes.Gap) bool { return gap.To.Before(from) }
	gaps := slices.Clone(w.state.Gaps) // searches share the original
	w.state.Gaps = slices.DeleteFunc(gaps, endsBeforeStart)
}
