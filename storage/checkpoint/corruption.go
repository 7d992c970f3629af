package checkpoint

import (
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"

	"qserver/storage/tree"
)

// CorruptionLog logs corruption errors: each distinct error once, and up to about 100 in total. It is safe for
// concurrent use.
type CorruptionLog struct {
	Log *slog.Logger

	logged      sync.Map // the error messages already logged
	loggedCount atomic.Int32
}

// Note logs a corruption error, unless it was logged before or too many others were.
func (d *CorruptionLog) Note(err error) {
	const maxLogged = 100
	if d.loggedCount.Load() >= maxLogged {
		return
	}

	_, alreadyLogged := d.logged.LoadOrStore(err.Error(), true)
	if alreadyLogged {
		return
	}

	d.loggedCount.Add(1)
	d.Log.Error("stored data is corrupt: stop the server and run qserver check", "err", err)
}

// Any reports whether any corruption has been logged.
func (d *CorruptionLog) Any() bool { return d.loggedCount.Load() > 0 }

// Corrupt reports whether a read has skipped corrupt rows.
func (f *File) Corrupt() bool { return f.corruption.Any() }

// ignoreCorruption logs a corruption error and returns nil, so that the caller can continue. It returns any other error
// unchanged.
func (f *File) ignoreCorruption(err error) error {
	if corruption, ok := errors.AsType[*tree.CorruptError](err); ok {
		f.logCorrupt(corruption)
		return nil
	}
	return err
}

// logCorrupt logs a corruption error once. Scans take it as their callback for the rows that they skip.
func (f *File) logCorrupt(err *tree.CorruptError) { f.corruption.Note(err) }
