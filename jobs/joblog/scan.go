package joblog

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"math"
	"slices"
	"time"

	"qserver/internal/apitypes"
	"qserver/internal/turns"
)

const (
	maxResultBytes = 192 << 10
	maxRelated     = 100 // attempts of one job, so that one that fails in a loop does not displace the others
)

// floorIncomplete is the Floor of a result from which entries of any time may be missing.
const floorIncomplete = math.MaxInt64

// Request is one pass over one node's files.
type Request struct {
	Query
	Related *Related      `json:"related"` // replaces the query's cursor, limit and selectors, except for the time range
	Budget  time.Duration `json:"budget"`  // once it has elapsed, the scan opens no further file
}

// Related selects the attempts that have any of these IDs.
type Related struct {
	Messages []uint64 `json:"messages"`
	Jobs     []string `json:"jobs"`
	Around   int64    `json:"around"` // Unix ns; the nearest files are read first
}

// queryRevision tells a node of 1.9 that this one applies all selectors of a Query. Without it, that node discards the
// result.
const queryRevision = 1

// Result is one node's response to a Request.
type Result struct {
	Lines    [][]byte          `json:"lines"`
	Floor    int64             `json:"floor"`    // Unix ns; if not 0, earlier matches are omitted (with Related, any may be)
	Coverage apitypes.Coverage `json:"coverage"` // of the whole log
	Revision int               `json:"revision"` // queryRevision
}

// Scan searches this node's job log for the attempts that match request.Query or, if request.Related is set, that have
// one of its IDs. Scans run one at a time. It returns when ctx ends, even if the disk hangs. A nil Log reports that it
// is off.
func (l *Log) Scan(ctx context.Context, request Request) (Result, error) {
	if l == nil {
		return Result{Coverage: apitypes.Coverage{Off: true}}, nil
	}

	filter, err := newMatcher(request.Query, l.opts.Masker)
	if err != nil {
		return Result{}, err
	}

	// Have the queued attempts written first, so that the scan sees them.
	logScan := &scan{log: l, deadline: time.Now().Add(request.Budget)}
	flushCtx, cancel := context.WithTimeout(ctx, request.Budget)
	defer cancel()
	logScan.view = l.flush(flushCtx) // returns the list of files as of the flush

	return logScan.runExclusively(ctx, filter, request.Related)
}

// runExclusively waits for the log's other scans, runs s in a goroutine, and waits for its result, all only until ctx
// ends.
func (s *scan) runExclusively(ctx context.Context, filter *matcher, related *Related) (Result, error) {
	// The goroutine holds the semaphore until it ends, even if the caller has given up.
	select {
	case s.log.scanning <- struct{}{}:
	case <-ctx.Done():
		return Result{}, ctx.Err()
	}

	done := make(chan struct{})
	go func() {
		defer close(done)
		defer func() { <-s.log.scanning }()
		turns.Aside(func() { s.run(ctx, filter, related) }) // on a thread of low priority
	}()

	select {
	case <-done:
		return s.Result, ctx.Err()
	case <-ctx.Done():
		return Result{}, ctx.Err()
	}
}

// scan is a Request in progress. One goroutine runs it on an immutable view, so it needs no lock.
type scan struct {
	Result
	view
	log      *Log
	deadline time.Time
	bytes    int // of Lines
	reader   *fileReader

	// The entries that might have matched, had they been recorded in full or unmasked.
	noArgumentsGap, maskedGap apitypes.Gap
}

// run searches the log files in the query's time range, and fills in s.Result. It collects the attempts with the IDs in
// related or, if that is nil, the newest ones that match filter.
func (s *scan) run(ctx context.Context, filter *matcher, related *Related) {
	s.Result.Revision = queryRevision
	s.Result.Coverage = s.view.coverage

	s.reader = newFileReader(s.log.opts.Dir)
	defer s.reader.close()

	outsideTimeRange := func(logFile file) bool { return !filter.overlaps(logFile.from, logFile.to) }
	files := slices.Concat(s.closed, []file{s.active})
	files = slices.DeleteFunc(files, outsideTimeRange)

	if related != nil {
		s.findRelated(ctx, files, filter, related)
	} else {
		s.findNewest(ctx, files, filter)
	}
}

func (s *scan) pastDeadline() bool { return !time.Now().Before(s.deadline) }

// findNewest collects in s.Lines the newest entries that match filter, for one page of results. It works backward in
// time. If the page fills up or the deadline passes, it sets s.Floor to the time that it has reached. Older matches are
// left for the next page.
func (s *scan) findNewest(ctx context.Context, files []file, filter *matcher) {
	// Drop the files whose entries are all too new for this page, and sort the others newest first.
	newestTime := filter.pageEnd()
	files = slices.DeleteFunc(files, func(logFile file) bool { return logFile.from >= newestTime })
	slices.SortFunc(files, func(a, b file) int { return cmp.Compare(b.to, a.to) })

	for i, logFile := range files {
		tooOldForPage := logFile.to <= s.Floor
		if tooOldForPage || ctx.Err() != nil {
			break
		}

		// Stop at the deadline only if the next page would resume at an older time. Otherwise paging would never end.
		resumeAt := logFile.to
		mayStop := i > 0 && resumeAt < newestTime
		if mayStop && s.pastDeadline() {
			s.Floor = resumeAt
			break
		}

		s.searchFile(ctx, logFile, filter) // raises s.Floor when the page is full
	}

	// Entries with masked or missing arguments might have matched, so the result lists them as gaps.
	s.reportUnsearchableEntries()
}

// reportUnsearchableEntries reports as gaps the entries that might have matched, had they been recorded in full and
// unmasked.
func (s *scan) reportUnsearchableEntries() {
	for _, gap := range []apitypes.Gap{s.noArgumentsGap, s.maskedGap} {
		if gap.Entries > 0 {
			s.Coverage.Gaps = withGap(s.Coverage.Gaps, gap)
		}
	}
}

// searchFile adds to s.Lines the matches in logFile that belong on the page.
func (s *scan) searchFile(ctx context.Context, logFile file, filter *matcher) {
	// Timestamps sort as text, so the lines need not be parsed.
	pageStart := timestampOf(max(s.Floor, filter.Since))
	pageEnd := timestampOf(filter.pageEnd())

	s.read(ctx, logFile, func(logLine line) {
		timestamp := logLine.timestamp()
		onPage := bytes.Compare(timestamp, pageStart) >= 0 && bytes.Compare(timestamp, pageEnd) < 0
		if onPage {
			s.searchLine(logLine, filter)
		}
	})

	s.prune(filter.Limit)
}

// searchLine adds a log entry to the result if it matches. If truncation or masking has removed text that could have
// matched, it adds the time of the entry to a gap, a period that the result reports as not fully searched.
func (s *scan) searchLine(logLine line, filter *matcher) {
	switch {
	case filter.matches(logLine):
		s.keep(logLine)

		// Bound the memory within a file too. Pruning sorts, so let twice the result's size gather first.
		if s.bytes > 2*maxResultBytes {
			s.prune(filter.Limit)
		}
	case filter.mightMatchUntruncated(logLine): // the job's arguments were not logged in full
		unixNanos, _ := logLine.nanos()
		gap := gapAt(unixNanos/int64(time.Millisecond), apitypes.GapNoArguments)
		s.noArgumentsGap = mergeGaps(s.noArgumentsGap, gap)
	case filter.mightMatchUnmasked(logLine):
		unixNanos, _ := logLine.nanos()
		gap := gapAt(unixNanos/int64(time.Millisecond), apitypes.GapMasked)
		s.maskedGap = mergeGaps(s.maskedGap, gap)
	}
}

// keep adds a line to the result. It makes a copy, because the file reader reuses its buffer.
func (s *scan) keep(logLine line) {
	s.Lines = append(s.Lines, bytes.Clone(logLine))
	s.bytes += len(logLine)
}

// prune sorts s.Lines newest first, drops those beyond limit or maxResultBytes, and raises s.Floor above the dropped
// ones. Lines with the same time stay together, because pages are delimited by time. A limit below 1 counts as 1.
func (s *scan) prune(limit int) {
	timestamp := func(logLine line) []byte { return logLine.timestamp() }
	slices.SortFunc(s.Lines, func(a, b []byte) int { return bytes.Compare(timestamp(b), timestamp(a)) })

	s.bytes = 0
	for i, logLine := range s.Lines {
		full := i >= max(1, limit) || s.bytes+len(logLine) > maxResultBytes
		sameTimeAsPrevious := i > 0 && bytes.Equal(timestamp(logLine), timestamp(s.Lines[i-1]))
		if full && !sameTimeAsPrevious {
			unixNanos, _ := line(logLine).nanos()
			s.Lines = slices.Delete(s.Lines, i, len(s.Lines))
			s.Floor = max(s.Floor, unixNanos+1)
			return
		}

		s.bytes += len(logLine)
	}
}

// findRelated completes the history of the jobs that a search has found: it collects in s.Lines the attempts that have
// one of related's message IDs or job IDs. It sets s.Floor to floorIncomplete if any may be missing because of a limit,
// the deadline or an unreadable file.
func (s *scan) findRelated(ctx context.Context, files []file, filter *matcher, related *Related) {
	counters := newRelatedCounters(related)

	// Read the files nearest to related.Around first, in case time runs out.
	distance := func(logFile file) int64 { return max(logFile.from-related.Around, related.Around-logFile.to) }
	slices.SortFunc(files, func(a, b file) int { return cmp.Compare(distance(a), distance(b)) })

	for i, logFile := range files {
		outOfTime := i > 0 && s.pastDeadline()
		if ctx.Err() != nil || outOfTime {
			s.Floor = floorIncomplete
			break
		}

		fullyRead := s.read(ctx, logFile, func(logLine line) { s.keepIfRelated(logLine, filter, counters) })
		if !fullyRead {
			s.Floor = floorIncomplete
		}
	}
}

// keepIfRelated keeps and counts an entry with a wanted ID, or marks the result incomplete if that would exceed a limit.
func (s *scan) keepIfRelated(logLine line, filter *matcher, counters relatedCounters) {
	count := counters.find(logLine)
	if count == nil {
		return // neither of its IDs is wanted
	}
	if !filter.permits(logLine) || !filter.inRange(logLine) {
		return
	}

	exceedsLimit := *count == maxRelated || s.bytes+len(logLine) > 2*maxResultBytes
	if exceedsLimit {
		s.Floor = floorIncomplete
		return
	}

	*count++
	s.keep(logLine)
}

// relatedCounters counts the attempts found for each wanted ID.
type relatedCounters struct {
	byMessage map[uint64]*int
	byJob     map[string]*int // by the escaped form that lines have
}

// newRelatedCounters returns a counter at zero for each of related's IDs.
func newRelatedCounters(related *Related) relatedCounters {
	counters := relatedCounters{byMessage: make(map[uint64]*int), byJob: make(map[string]*int)}

	for _, id := range related.Messages {
		if id != 0 { // release 1.9 takes all duplicates and purges for one message
			counters.byMessage[id] = new(int)
		}
	}
	for _, id := range related.Jobs {
		escaped := appendEscaped(nil, id)
		counters.byJob[string(escaped)] = new(int)
	}

	return counters
}

// find returns the counter of an entry's job, or else that of its message, or nil if neither is wanted.
func (c relatedCounters) find(logLine line) *int {
	messageID, jobID := logLine.ids()
	if count, ok := c.byJob[string(jobID)]; ok {
		return count
	}
	return c.byMessage[messageID]
}

// read calls use with the entries of a file. If some are unreadable, it records the file's period as a gap and returns
// false. Entries that retention has removed in the meantime only move the start of the coverage.
func (s *scan) read(ctx context.Context, logFile file, use func(line)) (whole bool) {
	if err := s.reader.read(ctx, logFile, use); err == nil {
		return true
	}

	// Retention may have deleted logFile since the scan began. A flush returns the latest list of files, which tells.
	flushCtx, cancel := context.WithDeadline(ctx, s.deadline)
	defer cancel()
	latestFiles := s.log.flush(flushCtx)
	if latestFiles.hasExpired(logFile) {
		s.Coverage.From = later(s.Coverage.From, latestFiles.coverage.From)
		return true
	}

	gap := unreadableGap(fromNanos(logFile.from), fromNanos(logFile.to))
	s.Coverage.Gaps = withGap(s.Coverage.Gaps, gap)
	return false
}

// hasExpired reports whether retention has removed a file of an earlier view, or its oldest entries, and has not found it corrupt.
func (v view) hasExpired(logFile file) bool {
	isReplaced := logFile.number != v.active.number && !slices.Contains(v.closed, logFile)
	isCorrupt := slices.ContainsFunc(v.coverage.Gaps, func(gap apitypes.Gap) bool {
		overlapsFile := gap.From.UnixNano() < logFile.to && gap.To.UnixNano() > logFile.from
		return gap.Reason == apitypes.GapUnreadable && overlapsFile
	})
	logStartsLater := v.coverage.From.After(fromNanos(logFile.from))

	return isReplaced && !isCorrupt && logStartsLater
}

// decode consumes r.Lines, and returns the entries in filter's time range that the user may see. A malformed line marks
// the whole coverage as unreadable.
func (r *Result) decode(node string, filter *matcher) (found []entry) {
	for _, logLine := range r.Lines {
		var attempt apitypes.Attempt
		if !line(logLine).wellFormed() || json.Unmarshal(logLine, &attempt) != nil {
			gap := unreadableGap(r.Coverage.From, r.Coverage.To)
			r.Coverage.Gaps = withGap(r.Coverage.Gaps, gap)
			continue
		}

		if filter.permits(logLine) && filter.inRange(logLine) {
			attempt.Node = node
			found = append(found, entry{Attempt: &attempt, matches: filter.matches(logLine)})
		}
	}

	r.Lines = nil
	return found
}
