// Package history records queue statistics over time, so that the dashboard can show an incident after the fact. The
// main types are Recorder and Series. Start reading at Recorder.Run. sample.go collects the data, series.go queries it,
// and file.go stores it.
//
// A Recorder samples the store every 10 seconds. It keeps the last hour, day and week at different resolutions, both
// for the total of all queues and for the 1,000 queues with the most messages and traffic in recent days. Each server
// records its own view.
//
// The history lives in memory. Once a minute, a background goroutine saves it without fsync to a file of at most 20
// MiB, for the next start. A crash therefore loses the last minute, and a power failure possibly more, but a full or
// hung disk blocks neither sampling nor queries.
package history

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"
	"unicode/utf8"

	"qserver/admin/journal"
	"qserver/storage"
)

// Source provides the statistics to record. *storage.Store implements it.
type Source interface {
	Stats() storage.Stats
	EachQueue(after string, use func(*storage.QueueStats) bool)
	QueueTimes(name []byte) (storage.QueueTimes, bool)
	TakeLongest(queues []string) (commit, wait time.Duration, waits []time.Duration)
}

// Recorder holds the history of a server. It is safe for concurrent use. Only Close and Mark wait for the disk.
type Recorder struct {
	log         *slog.Logger
	shared      *journal.Group // nil: marks are not replicated
	file        file
	stop        func()
	stopped     chan struct{} // closed by stop, to make the writing goroutine exit
	flusherDone chan struct{} // closed when that goroutine has exited
	changed     chan struct{} // tells that goroutine that there are unsaved frames
	fileErr     error         // of closing the file

	spareCounters []counters // buffer for the next sample; only Run uses it

	// mu guards the fields below. Only Run changes tracked, indexes, lastCounters and all, so it reads them without the
	// lock. It also updates a tracker's sampling state without the lock, because queries read only the tracker's id.
	mu           sync.Mutex
	lastSampleAt time.Time // the time of the newest point of each series
	rings        [len(ranges)][]slot
	tracked      []tracker
	indexes      map[string]int   // index in tracked, by queue name
	lastCounters []counters       // of each queue, in the order of names
	all          counters         // of all queues together
	marks        []mark           // the oldest first
	unsaved      map[int64][]byte // frames for the file, by their offsets
}

// Open returns a Recorder that continues the history in the file at path. A file with a corrupt or foreign header is
// renamed to NAME.damaged, and the history starts empty. If no file can be opened, Open returns both an error and a
// working Recorder that keeps its history in memory.
func Open(path string, log *slog.Logger) (*Recorder, error) {
	f, err := openFile(path, log)
	for attempt := 1; attempt < ioAttempts && isIOError(err); attempt++ {
		f, err = openFile(path, log)
	}
	if err != nil {
		return newRecorder(noFile{}, log), fmt.Errorf("history is kept in memory only: %w", err)
	}
	return newRecorder(f, log), nil
}

// newRecorder loads the history from f and starts the writing goroutine, which eventually closes f.
func newRecorder(f file, log *slog.Logger) *Recorder {
	r := &Recorder{
		log:          log,
		file:         f,
		lastSampleAt: time.Now(),
		indexes:      make(map[string]int),
		unsaved:      make(map[int64][]byte),
		tracked:      []tracker{allQueuesIndex: newTracker(""), serverIndex: newTracker("")},
		stopped:      make(chan struct{}),
		changed:      make(chan struct{}, 1),
		flusherDone:  make(chan struct{}),
	}
	r.stop = sync.OnceFunc(func() { close(r.stopped) })

	// Each range of the charts (hour, day and week) has a ring buffer, with a slot for each point.
	for timeRange := range r.rings {
		r.rings[timeRange] = make([]slot, ranges[timeRange].points)
	}

	r.load()
	go r.flushLoop()
	return r
}

// Run samples source until ctx is done. It must not be called concurrently.
func (r *Recorder) Run(ctx context.Context, source Source) {
	now := time.Now()
	var elapsed time.Duration // since the previous sample; 0 for the first
	for {
		r.sample(source, now, elapsed)

		pause := 10 * time.Second
		if queueCount := len(r.lastCounters); queueCount > 100_000 { // each sample scans them all
			pause = 20 * time.Second
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}

		before := now
		now = time.Now()
		elapsed = now.Sub(before) // by the monotonic clock
	}
}

// Replay fills the history with one sample per step, from the time `from` until now. The function `at` returns the
// statistics for each time. Replay is meant for demos, and must be called before Run.
func (r *Recorder) Replay(from time.Time, step time.Duration, at func(time.Time) Source) {
	for now := from; now.Before(time.Now()); now = now.Add(step) {
		r.sample(at(now), now, step)
	}
}

// Close saves the remaining history and closes the file. If the disk hangs, it returns an error after 5 seconds.
func (r *Recorder) Close() error {
	r.stop()

	select {
	case <-r.flusherDone:
		return r.fileErr
	case <-time.After(5 * time.Second):
		return errors.New("the last minute of the history was not saved: the disk is not responding")
	}
}

// Mark is a chart annotation that a user adds, such as a deploy.
type Mark struct {
	At   time.Time `json:"At"`
	Text string    `json:"Text"`
	By   string    `json:"By"`
}

type mark struct {
	Number uint `json:"Number"` // sequence number; determines the offset in the file
	Mark
}

const (
	marksKept   = 200
	longestText = 200 // characters
)

// Mark adds an annotation, such as "deploy", to the charts at the current time. by is the user who adds it, and text
// must have 1 to 200 characters. The latest 200 marks are kept.
func (r *Recorder) Mark(text, by string) (Mark, error) {
	if length := utf8.RuneCountInString(text); length == 0 || length > longestText {
		return Mark{}, fmt.Errorf("the text of a mark has %d characters, but must have 1 to %d", length, longestText)
	}
	if runes := []rune(by); len(runes) > longestText {
		by = string(runes[:longestText])
	}

	local := r.addLocalMark(text, by)

	// Replicate the mark, so that the other servers' charts show it too.
	if r.shared != nil {
		if added := r.shared.Marks.Add(local.entry()); added {
			_ = r.shared.Marks.Commit() // after a failure, the next start publishes it from the file
		}
	}
	return local.Mark, nil
}

// addLocalMark adds a mark with the next number to this server's history, and drops those beyond marksKept.
func (r *Recorder) addLocalMark(text, by string) mark {
	r.mu.Lock()
	defer r.mu.Unlock()

	now := time.Now().Round(0) // Round takes the monotonic clock off
	added := mark{At: now, Text: text, By: by}
	if count := len(r.marks); count > 0 {
		added.Number = r.marks[count-1].Number + 1
	}

	r.marks = append(r.marks, added)
	if excess := len(r.marks) - marksKept; excess > 0 {
		r.marks = r.marks[excess:]
	}

	r.scheduleWrite(markOffset(added.Number), added.encode())
	return added
}

// Marks returns the chart annotations that users have added, newest first. After Share, they include those of other
// servers.
func (r *Recorder) Marks() []Mark {
	if r.shared != nil {
		return newestFirst(r.shared.Marks, func(m Mark) time.Time { return m.At })
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	marks := make([]Mark, 0, len(r.marks))
	for _, local := range slices.Backward(r.marks) {
		marks = append(marks, local.Mark)
	}
	return marks
}
