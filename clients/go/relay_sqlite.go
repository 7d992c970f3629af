package qserver

import (
	"context"
	"os"
	"time"
)

const sqliteTimeStep = 2 * time.Second // the coarsest modification time of a file system

// sqliteWatch is what the relay has last seen of SQLite's files.
type sqliteWatch struct {
	file, log              os.FileInfo // nil if missing or empty
	located, changed, read time.Time
}

// idle reports whether a sweep can be skipped, because SQLite's files show that it would find nothing. It only calls
// Stat on them: closing a descriptor would release the locks of the process's other connections.
func (r *relayRun) idle(ctx context.Context) bool {
	if r.table.kind != sqlite || r.table.attached || r.DB.Stats().OpenConnections > 0 {
		return false
	}

	w, now := &r.watch, time.Now()
	if now.Sub(w.located) >= relayRenewal { // a deploy may have moved a symbolic link
		if r.table.locate(ctx) != nil {
			return false
		}
		w.located = now
	}

	file, log := statContent(r.table.path), statContent(r.table.path+"-wal")
	if !r.drained || file == nil || !sameContent(file, w.file) || !sameContent(log, w.log) {
		w.file, w.log, w.changed, w.read = file, log, now, now
		if soon := now.Add(sqliteTimeStep); soon.Before(r.renewAt) { // a row that was set aside may have gone
			r.renewAt = soon
		}
		return false
	}

	// A commit can still appear without a trace: within one step of the modification time, or once the log is synced,
	// however long that takes. The relay therefore reads again, at intervals that double.
	quiet := w.read.Sub(w.changed)
	if now.Sub(w.read) < quiet || log == nil && quiet >= sqliteTimeStep {
		return true
	}
	w.read = now
	return false
}

// statContent returns nil for a missing or empty file. Each reader may create an empty log.
func statContent(path string) os.FileInfo {
	if info, err := os.Stat(path); err == nil && info.Size() > 0 {
		return info
	}
	return nil
}

func sameContent(a, b os.FileInfo) bool {
	if a == nil || b == nil {
		return a == b
	}
	return os.SameFile(a, b) && a.Size() == b.Size() && a.ModTime().Equal(b.ModTime())
}
