package offline

import (
	"errors"
	"fmt"
	"os"

	"qserver/storage/datadir"
	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
	"qserver/storage/ulog"
)

// LogRecord is a decoded record of an update log, for display or for enqueueing its message again. Its byte slices
// are valid until the next record is read.
type LogRecord struct {
	ulog.Position
	Gap  uint64   // if not 0, this is not a record: the last Gap records up to this LSN were lost
	Op   queue.Op // the decoded record
	Name string   // the queue's name, or "" if it is unknown or the record has no queue
	From string   // the source queue's name, for a message redriven from another queue
	Body []byte   // of a message, where the record has one
}

// LogReader reads the records of a data directory's log, or of a file that ExportDiverged wrote. It is not safe for
// concurrent use.
type LogReader struct {
	names    map[uint32]string
	from     uint64 // records before this LSN are skipped
	next     func() (*ulog.Record, error)
	close    func() error
	rec      LogRecord
	diverged bool
}

// OpenLog opens a data directory, or a file of diverged records, for reading, starting at the LSN from. It changes
// no data. If a server has the directory open, a queue's name is known only once the record that creates it has
// been read.
func OpenLog(path string, from uint64) (*LogReader, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	if info.Mode().IsRegular() {
		return openDiverged(path, from)
	}

	logDir := datadir.LogPath(path)
	_, err = os.Stat(logDir)
	if errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("%s is not a qserver data directory: %w", path, err)
	}
	if err != nil {
		return nil, err
	}

	// The log can be read without the queues' names, so a tree that is in use, missing or corrupt is no obstacle.
	names, err := queueNames(path)
	if err != nil && !isTreeUnavailable(err) {
		return nil, datadir.Classify(err)
	}

	tailer, err := ulog.OpenTailer(logDir, ulog.OS{}, from)
	if err != nil {
		return nil, err
	}
	return &LogReader{names: names, from: from, next: tailer.Next, close: tailer.Close}, nil
}

// isTreeUnavailable reports whether err means that the tree is in use, missing or corrupt.
func isTreeUnavailable(err error) bool {
	return errors.Is(err, datadir.ErrInUse) ||
		errors.Is(err, os.ErrNotExist) ||
		errors.Is(datadir.Classify(err), datadir.ErrCorrupt)
}

// queueNames locks a data directory and reads the queue names, by number, from its tree. The map is usable even
// after an error.
func queueNames(dir string) (map[uint32]string, error) {
	names := make(map[uint32]string)
	lock, err := datadir.AcquireExisting(dir)
	if err != nil {
		return names, err
	}
	defer lock.Close()

	t, err := tree.Open(datadir.TreePath(dir), tree.Options{Tables: schema.Specs()})
	if err != nil {
		return names, err
	}

	addName := func(key, value []byte) error {
		if row, err := schema.DecodeQueue(key, value); err == nil { // a corrupt row only costs its name
			names[row.Num] = row.Name
		}
		return nil
	}
	scanErr := t.View(func(view *tree.View) error {
		return view.Scan(schema.Queues, nil, nil, addName)
	})
	closeErr := t.Close()
	return names, errors.Join(scanErr, closeErr)
}

// Diverged reports whether r reads a file of diverged records rather than a data directory.
func (r *LogReader) Diverged() bool { return r.diverged }

// Next returns the next record, or io.EOF at the end. For a data directory, later calls return records appended
// since. Other errors are those of ulog.Tailer.Next, or report a record written by a newer version.
func (r *LogReader) Next() (*LogRecord, error) {
	for {
		rec, err := r.next()
		if err != nil {
			return nil, datadir.Classify(err)
		}

		r.rec = LogRecord{Position: rec.Position, Gap: rec.Gap}
		if rec.Gap > 0 { // it stands for lost records, and has nothing to decode
			return &r.rec, nil
		}

		// Decode the records before r.from too, to learn the names of the queues that they create.
		if err := r.decode(rec); err != nil {
			return nil, datadir.Classify(err)
		}
		if rec.LSN >= r.from {
			return &r.rec, nil
		}
	}
}

// decode decodes raw into r.rec, the record that Next will return. If it creates a queue, decode remembers the name.
func (r *LogReader) decode(raw *ulog.Record) error {
	op := &r.rec.Op
	if err := schema.DecodeOp(raw, op); err != nil {
		return err
	}

	if op.Kind == queue.KindCreate {
		r.names[op.Queue] = string(op.Name)
	}
	r.rec.Name = r.names[op.Queue]
	if source := op.Source(); source != op.Queue { // the message moves between queues
		r.rec.From = r.names[source]
	}

	switch op.Kind {
	case queue.KindEnqueue, queue.KindReplace, queue.KindRedrive:
		r.rec.Body = raw.Body
	}
	return nil
}

// Close closes the files. For a file of diverged records, a second call returns an error.
func (r *LogReader) Close() error { return r.close() }
