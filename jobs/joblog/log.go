// Package joblog records ended attempts and other events of jobs in rotating NDJSON files, and searches them on one or
// several nodes.
//
// Add only queues an attempt. One goroutine describes the bodies and does all writing, so a slow disk costs entries, never
// latency. Whatever is lost becomes a gap, which searches report.
//
// Start reading at [Log.Add] for the write path, and at [Search], which sends a [Query] to [Log.Scan] on each node.
// files.go describes the directory.
package joblog

import (
	"bytes"
	"context"
	"log/slog"
	"sync"
	"time"

	"qserver/internal/apitypes"
	"qserver/jobs/attempts"
	"qserver/jobs/jobinfo"
)

// The range of Options.Size.
const (
	MinSize int64 = 1 << 20
	MaxSize int64 = 16 << 30
)

const (
	maxQueued      = 4096    // attempts in each of the two batches
	maxQueuedBytes = 2 << 20 // memory that both batches together may retain; bodies may use three quarters
	writeDelay     = 100 * time.Millisecond
	syncInterval   = 10 * time.Second
)

// Options configure a Log.
type Options struct {
	Dir    string          // its parent must exist
	Size   int64           // limits the sum of the files
	Age    time.Duration   // after which entries are removed; 0: never
	Masker *jobinfo.Masker // nil masks the built-in names
	Room   func() int64    // how many more bytes the disk can spare; nil: any number
	Log    *slog.Logger    // nil discards
}

// Stats are a Log's metrics.
type Stats struct {
	Entries, Dropped int64 // since the start
	Bytes            int64 // on disk
}

// Log is an attempts.Log. Its methods are safe for concurrent use.
type Log struct {
	opts              Options
	started           sync.Once
	wakeSoon, wakeNow chan struct{}      // wake the writer after writeDelay, or immediately
	flushes           chan chan struct{} // the writer closes each once it has written the queue
	stop, done        chan struct{}
	scanning          chan struct{} // a semaphore, which bounds the memory and CPU time of searches

	mu          sync.Mutex // guards the fields below; methods take it themselves, and it is never held during I/O
	queue       []attempts.Ended
	queuedBytes int
	overflow    apitypes.Gap // attempts that did not fit into queue
	stats       Stats
	view        view
}

// view is what the writer publishes for searches. Its slices are never changed.
type view struct {
	closed   []file
	active   file
	coverage apitypes.Coverage
}

// New returns a log that does not touch the disk before Start.
func New(opts Options) *Log {
	if opts.Log == nil {
		opts.Log = slog.New(slog.DiscardHandler)
	}

	jobLog := &Log{
		opts:     opts,
		wakeSoon: make(chan struct{}, 1),
		wakeNow:  make(chan struct{}, 1),
		flushes:  make(chan chan struct{}),
		stop:     make(chan struct{}),
		done:     make(chan struct{}),
		scanning: make(chan struct{}, 1),
		queue:    make([]attempts.Ended, 0, maxQueued),
	}
	jobLog.view.coverage.Error = "the job log is not open yet"

	return jobLog
}

// Start begins writing in the background. Further calls do nothing.
func (l *Log) Start() {
	l.started.Do(func() {
		go l.run(newWriter(l.opts))
	})
}

// Close writes what is queued, but waits for that only until ctx ends. Call it once.
func (l *Log) Close(ctx context.Context) {
	// If Start was never called, no writer will close l.done. Do that here, which also disables a later Start.
	l.started.Do(func() { close(l.done) })
	close(l.stop)

	select {
	case <-l.done:
	case <-ctx.Done():
	}
}

// Stats returns the current metrics.
func (l *Log) Stats() Stats {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.stats
}

// Add queues a finished attempt at a job, for the writer goroutine to append to the log. If memory is short, it omits
// first the body and then the attempt. It runs under the store's lock, so it never waits for the writer goroutine's
// I/O.
func (l *Log) Add(ended *attempts.Ended) {
	attempt := *ended
	detachBuffers(&attempt)

	l.mu.Lock()
	defer l.mu.Unlock()

	// Bodies may fill only three quarters of the memory, which leaves room to record further attempts without theirs.
	const maxBytesWithBodies = maxQueuedBytes * 3 / 4
	if len(attempt.Body) > 0 && l.queuedBytes+retainedBytes(&attempt) > maxBytesWithBodies {
		attempt.Body = nil
		attempt.NoBody = true
	}

	// If it still does not fit, drop it and note its time, so that searches can report the gap.
	size := retainedBytes(&attempt)
	if len(l.queue) == maxQueued || l.queuedBytes+size > maxQueuedBytes {
		l.stats.Dropped++
		l.overflow = mergeGaps(l.overflow, gapAt(attempt.Time, apitypes.GapDropped))
		return
	}

	l.queue = append(l.queue, attempt)
	l.queuedBytes += size
	l.wakeWriterLocked()
}

// detachBuffers replaces an attempt's error with a shortened copy, and its body with a copy if its buffer is large.
func detachBuffers(attempt *attempts.Ended) {
	errorLen := min(len(attempt.Error), maxText)
	attempt.Error = bytes.Clone(attempt.Error[:errorLen])

	// The body may be the start of a much larger buffer, which the queue should not keep alive.
	if cap(attempt.Body) > 2*jobinfo.MaxInput {
		attempt.Body = bytes.Clone(attempt.Body)
	}
}

// wakeWriterLocked tells the writer goroutine that the queue has grown.
func (l *Log) wakeWriterLocked() {
	// The first attempt starts the writer's delay, so that a batch can gather. At an eighth of either limit, wake the
	// writer at once, long before anything must be dropped.
	isFillingUp := len(l.queue) >= maxQueued/8 || l.queuedBytes >= maxQueuedBytes/8
	if isFillingUp {
		signal(l.wakeNow)
	} else if len(l.queue) == 1 {
		signal(l.wakeSoon)
	}
}

// retainedBytes returns the bytes of memory that a queued attempt keeps alive.
func retainedBytes(attempt *attempts.Ended) int {
	bufferBytes := cap(attempt.Body) + cap(attempt.Error)
	stringBytes := len(attempt.Queue) + len(attempt.Class) + len(attempt.Worker) + len(attempt.Trace)
	return bufferBytes + stringBytes
}

// signal sends a wake-up without blocking. It does nothing if one is already pending.
func signal(wake chan struct{}) {
	select {
	case wake <- struct{}{}:
	default:
	}
}

// run writes the attempts that Add has queued, and periodically syncs the log and removes expired entries. It runs as
// the writer goroutine, the only one that uses w, and returns after Close.
func (l *Log) run(w *writer) {
	defer close(l.done)
	defer w.unlockDir()

	syncTicker := time.NewTicker(syncInterval)
	defer syncTicker.Stop()

	var expiry <-chan time.Time // stays nil, and never fires, if entries do not expire
	if w.Age > 0 {
		expiry = time.Tick(w.expiryInterval())
	}

	// Two slices take turns as the queue: Add fills one while the other is written. writeQueued gives Add the
	// empty one, writes the filled one, and returns that one emptied.
	emptyBuffer := l.writeQueued(w, make([]attempts.Ended, 0, maxQueued))
	var writeDue <-chan time.Time
	for {
		select {
		case <-l.wakeSoon:
			writeDue = time.After(writeDelay)
		case <-writeDue:
			emptyBuffer = l.writeQueued(w, emptyBuffer)
		case <-l.wakeNow:
			emptyBuffer = l.writeQueued(w, emptyBuffer)
		case flushed := <-l.flushes:
			emptyBuffer = l.writeQueued(w, emptyBuffer)
			close(flushed)
		case <-syncTicker.C:
			emptyBuffer = l.writeQueued(w, emptyBuffer)
			err := w.syncAndSaveState()
			w.handleResult(err)
		case <-expiry:
			w.expire()
			emptyBuffer = l.writeQueued(w, emptyBuffer)
		case <-l.stop:
			l.writeQueued(w, emptyBuffer)
			w.stop()
			return
		}
	}
}

// writeQueued writes the queued attempts to the log, and makes them visible to searches. The empty slice spare becomes
// the new queue, and the old one is emptied and returned as the next spare. It runs on the writer goroutine, and takes
// l.mu itself.
func (l *Log) writeQueued(w *writer, spare []attempts.Ended) []attempts.Ended {
	now := time.Now().UTC()
	batch, size, overflow := l.swapQueue(spare)

	w.addGap(overflow)
	written := w.write(batch)
	w.state.To = now
	clear(batch) // lets the bodies be garbage collected

	l.mu.Lock()
	defer l.mu.Unlock()

	l.queuedBytes -= size
	l.stats.Entries += written
	l.stats.Dropped += int64(len(batch)) - written
	l.stats.Bytes = w.size()
	l.view = w.view()

	return batch[:0]
}

// swapQueue replaces the queue with spare. It returns the old queue, the bytes that it retains, and the period in which
// Add had to drop attempts, if any.
func (l *Log) swapQueue(spare []attempts.Ended) (batch []attempts.Ended, size int, overflow apitypes.Gap) {
	l.mu.Lock()
	defer l.mu.Unlock()

	batch = l.queue
	l.queue = spare

	overflow = l.overflow
	l.overflow = apitypes.Gap{}

	return batch, l.queuedBytes, overflow
}

// flush waits until the attempts added so far can be searched, or ctx ends. Either way, it returns the latest view.
func (l *Log) flush(ctx context.Context) view {
	flushed := make(chan struct{}) // the writer goroutine closes it once it has written the queue
	select {
	case l.flushes <- flushed:
		select {
		case <-flushed:
		case <-ctx.Done():
		}
	case <-l.done: // the writer goroutine has ended
	case <-ctx.Done():
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	return l.view
}
