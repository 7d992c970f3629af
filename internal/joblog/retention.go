package joblog

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"
	"time"

	"qserver/internal/apitypes"
)

// trim removes the oldest files until two plain files fit. During a rotation, the compressed copy takes the place of the older one.
func (w *writer) trim() error {
	for len(w.closed) > 0 && (len(w.closed) > maxFiles || stateBytes+w.closedBytes+2*w.fileBytes() > w.Size) {
		end := fromNanos(w.closed[0].to)
		if err := w.removeClosed(0); err != nil {
			return err
		}
		w.coverFrom(end)
	}
	if w.previous.size > w.fileBytes() { // Size was lowered
		return w.removePrevious()
	}
	return nil
}

// expiryInterval is how long an entry can outlast Age. Each expiry may rewrite a file, so it should be rare.
func (w *writer) expiryInterval() time.Duration {
	return min(max(w.Age/100, time.Second), 10*time.Minute)
}

// expire removes the entries that are older than Age. It continues after an error, because deleting also works on a full disk.
func (w *writer) expire() (err error) {
	if w.Age == 0 || w.stateFile == nil {
		return nil
	}
	now := time.Now().UTC()
	cutoff := now.Add(-w.Age).Truncate(time.Millisecond)
	// Shippers follow the active file, so it is never rewritten. Closing it early leaves them time to finish.
	if w.active.size > 0 && w.active.from < now.Add(-w.Age/2).UnixNano() {
		err = w.rotate()
	}
	if w.previous.from < cutoff.UnixNano() {
		err = errors.Join(err, w.removePrevious())
	}
	for _, f := range w.closed { // all of them, because the clock may have been set back
		switch {
		case f.to <= cutoff.UnixNano():
			err = errors.Join(err, w.removeClosed(slices.Index(w.closed, f)))
		case f.from < cutoff.UnixNano():
			err = errors.Join(err, w.shortenClosed(slices.Index(w.closed, f), cutoff))
		}
	}
	w.coverFrom(earlier(later(w.state.From, cutoff), now))
	return errors.Join(err, w.save())
}

// shortenClosed removes a closed file's entries before cutoff. The file keeps its name, so that a running search finds it.
func (w *writer) shortenClosed(i int, cutoff time.Time) error {
	f := w.closed[i]
	reader := newFileReader(w.Dir, file{})
	defer reader.close()
	first := stampOf(cutoff.UnixNano())
	size, err := w.writeClosed(f, func(out io.Writer) (err error) {
		whole := reader.read(context.Background(), f, func(l line) {
			if err == nil && bytes.Compare(l.stamp(), first) >= 0 {
				_, err = out.Write(l)
			}
		})
		if !whole {
			w.addGap(unreadable(cutoff, fromNanos(f.to)))
		}
		return err
	})
	if err != nil {
		return err
	}
	w.closed = slices.Clone(w.closed) // searches share it
	w.closed[i].size = size
	w.closedBytes += size - f.size
	return nil
}

func (w *writer) removeClosed(i int) error {
	f := w.closed[i]
	if f.number == w.previous.number {
		if err := w.removePrevious(); err != nil {
			return err
		}
	}
	if err := w.remove(f.closedName()); err != nil {
		return err
	}
	w.closedBytes -= f.size
	if i == 0 {
		w.closed = w.closed[1:]
		w.state.Removed = f.number
	} else {
		w.closed = slices.Concat(w.closed[:i], w.closed[i+1:])
	}
	return nil
}

func (w *writer) removePrevious() error {
	if w.previous.number == 0 {
		return nil
	}
	if err := w.remove(w.previous.activeName()); err != nil {
		return err
	}
	w.previous = file{}
	return nil
}

// coverFrom sets the start of the log's period, and forgets the earlier gaps.
func (w *writer) coverFrom(from time.Time) {
	w.state.From = from
	w.state.Gaps = slices.DeleteFunc(slices.Clone(w.state.Gaps), func(g apitypes.Gap) bool { return g.To.Before(from) })
}
