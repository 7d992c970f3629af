package storage

import (
	"context"
	"math"
	"slices"

	"qserver/internal/apitypes"
	"qserver/storage/checkpoint"
	"qserver/storage/queue"
)

// PreviewOptions says what PreviewMessages does besides counting.
type PreviewOptions struct {
	Select  bool // issue a token for ActionRequest.Selection
	Classes bool // count by job class
	Samples int  // how many of the messages to return

	// Progress, if set, is called after each batch. It must not block.
	Progress func(searched, total, matches int64)
}

// Preview describes the messages that an action would select.
type Preview struct {
	Count   int64
	States  map[MessageState]int64 // Count by state, with an entry for each selected state
	Unread  int64                  // messages that Filter.Search left out, but could not read completely
	Samples []Message              // preferably with different states, matching fields and errors
	Classes apitypes.Breakdown     // for all live messages of a queue, from a bounded scan
	Token   string                 // see SelectMessages

	// Fields counts the messages by the fields in which Filter.Search matches, if samples are requested. A message can
	// match in several.
	Fields []apitypes.FieldCount
}

// PreviewMessages is a dry run of a bulk action: it describes the messages that match this state and filter now. If
// opts.Select is set, the result includes a token, which limits a later action to these same messages.
//
// It changes no message, and stops when ctx ends. It returns ErrNotFound, with zeros in States, if there is no such
// queue.
func (s *Store) PreviewMessages(
	ctx context.Context, name []byte, state MessageState, filter MessageFilter, opts PreviewOptions,
) (Preview, error) {
	if err := s.checkFilter(&filter); err != nil {
		return Preview{}, err
	}

	sel := newSelection(string(name), state, filter)
	sel.enableMatchDetails(ctx) // the search will note where the filter matches, and which bodies it cannot read
	if opts.Classes {
		sel.classTally = newClassTally(math.MaxInt64, math.MaxInt64) // no limit on the rows or bytes that are read
	}

	if opts.Select {
		return s.previewWithToken(ctx, &sel, opts)
	}
	return s.previewWithoutToken(ctx, &sel, opts)
}

// previewWithoutToken describes the messages of sel that exist now.
func (s *Store) previewWithoutToken(ctx context.Context, sel *selection, opts PreviewOptions) (Preview, error) {
	s.indexMu.Lock()
	s.limitToExistingLocked(sel)
	s.indexMu.Unlock()

	return s.preview(ctx, sel, opts)
}

// previewWithToken describes the messages of sel that exist now, and remembers them under the result's Token.
func (s *Store) previewWithToken(ctx context.Context, sel *selection, opts PreviewOptions) (Preview, error) {
	confirm := s.beginConfirmation(sel) // also excludes later messages from sel
	defer s.releaseConfirmation(confirm)

	preview, err := s.preview(ctx, sel, opts)
	if err != nil {
		return preview, err
	}

	preview.Token = s.issueToken(confirm, sel, &preview)
	return preview, nil
}

// preview counts the selected messages, and chooses samples of them. It also narrows sel to what it has counted, so
// that a bulk action can later apply to the same messages.
func (s *Store) preview(ctx context.Context, sel *selection, opts PreviewOptions) (Preview, error) {
	// Finish all pending writes, so that the queue's counters include every selected message.
	if err := s.writeAndApplyStaged(); err != nil {
		return Preview{}, err
	}
	stats, exists := s.Queue([]byte(sel.queue))
	tally := newPreviewTally(opts, sel.states(), &stats)

	// If every live message is selected, the queue's counters have the numbers. Otherwise it takes a search.
	var count int64
	var err error
	if exists && sel.selectsAllLive() {
		count, err = s.previewFromCounters(ctx, sel, &stats, tally)
	} else {
		count, err = s.previewBySearch(ctx, sel, tally)
	}
	if err != nil {
		return Preview{States: tally.states}, err
	}

	return tally.toPreview(sel, count), nil
}

// previewBySearch searches for the messages of sel, adds them to tally, and returns their number. It narrows sel to
// them.
func (s *Store) previewBySearch(ctx context.Context, sel *selection, tally *previewTally) (int64, error) {
	sel.previewTally = tally // the search fills it, along with sel.findings and sel.classTally
	if sel.filter.Search != "" && tally.Samples > 0 {
		tally.fields = newFieldTally(sel.filter.search())
		sel.match = tally.fields.wrapMatch(sel.match)
	}
	return s.countAndList(ctx, sel)
}

// toPreview assembles what a finished count has collected in t and sel.
func (t *previewTally) toPreview(sel *selection, count int64) Preview {
	preview := Preview{Count: count, States: t.states, Unread: sel.findings.unreadable}
	preview.Samples = t.samplesOf(sel)
	preview.Fields = t.fields.list()
	if sel.classTally != nil {
		preview.Classes = sel.classTally.breakdown(noErrorGroup) // a preview does not divide the classes by error
	}
	return preview
}

// previewFromCounters fills tally for a selection of all live messages, and returns their number. It uses the queue's
// counters, because a purge need not read the backlog. It notes the time of the count in sel.
func (s *Store) previewFromCounters(
	ctx context.Context, sel *selection, stats *QueueStats, tally *previewTally,
) (int64, error) {
	sel.countedAtMS = s.Now().UnixMilli()
	for _, state := range sel.states() {
		tally.states[state] = stats.inState(state)
		if tally.states[state] > 0 && tally.Samples > 0 {
			// Read one page to choose samples from. Ignore errors, because a corrupt disk must not prevent a purge.
			part := *sel
			part.state = state
			pageSize := max(tally.Samples, messagesPerStep)
			page, _ := s.listPage(ctx, part, checkpoint.SortKey{}, pageSize)
			tally.candidates[state] = page.Messages
		}
	}

	// The counters do not know the job classes, so count those separately, into sel.classTally.
	err := s.tallyPurge(ctx, *sel, stats.Items)
	return stats.Items, err
}

// inState returns how many of the queue's messages are in the given state.
func (q *QueueStats) inState(state MessageState) int64 {
	countByState := [...]int64{
		Ready:    q.Ready,
		Delayed:  q.Delayed,
		Reserved: q.Reserved,
		Dead:     q.Dead,
	}
	return countByState[state]
}

// previewTally collects a Preview during a count. It belongs to the goroutine that counts.
type previewTally struct {
	PreviewOptions
	states         map[MessageState]int64
	candidates     [Dead + 1][]Message // for the samples, by state
	candidateBytes [Dead + 1]int
	fields         *fieldTally // nil without a search

	searched, total, matches int64
}

// newPreviewTally returns an empty tally for a search of a queue's messages in these states. It takes their total, for
// progress reports, from the queue's stats.
func newPreviewTally(opts PreviewOptions, states []MessageState, stats *QueueStats) *previewTally {
	tally := &previewTally{PreviewOptions: opts, states: map[MessageState]int64{}}
	for _, state := range states {
		tally.states[state] = 0 // the preview lists a state even if nothing in it matches
		tally.total += stats.inState(state)
	}
	return tally
}

// samplesOf chooses the samples among t's candidates, each with the place where the filter of sel matched.
func (t *previewTally) samplesOf(sel *selection) []Message {
	candidates := slices.Concat(t.candidates[:]...)
	sel.findings.locateMatches(candidates)
	return chooseSamples(candidates, t.Samples)
}

// needsSamples reports whether the preview wants more messages in this state to choose its samples from.
func (t *previewTally) needsSamples(state MessageState) bool {
	count := len(t.candidates[state])
	if count < t.Samples {
		return true
	}

	// Collect more candidates than samples, so that there is a variety to choose from.
	hasRoom := count < maxCandidates && t.candidateBytes[state] < maxCandidateBytes
	return t.Samples > 0 && hasRoom
}

// add counts a message. It also keeps it as a candidate for the preview's sample messages, if more are needed and the
// search has returned its body. holder returns the worker, and is called only for a reserved message.
func (t *previewTally) add(state MessageState, row *queue.Row, worker func() WorkerInfo) {
	t.states[state]++
	t.matches++
	isFirstInField := t.fields.add(row.ID)

	hasBody := len(row.Body) == min(int(row.Size), shownBytes)
	isWanted := isFirstInField || t.needsSamples(state)
	if !hasBody || !isWanted {
		return
	}

	msg := messageOf(state, row)
	if state == Reserved {
		msg.ReservedBy = new(worker())
	}
	t.candidates[state] = append(t.candidates[state], msg)
	t.candidateBytes[state] += msg.Size
}

// previewRowLocked counts a selected message in the preview of a bulk action, and may keep it as a sample. It does
// nothing unless sel is being previewed. searched is the state in which the search has found the message.
func (s *Store) previewRowLocked(sel *selection, searched MessageState, row *queue.Row) {
	if sel.previewTally == nil {
		return
	}

	state := searched
	if sel.filter.Live { // this filter spans several states, and the message may be in any of them now
		state, _ = s.stateLocked(sel.queue, searched, row)
	}

	holderIfReserved := func() WorkerInfo {
		q := s.existingQueueLocked([]byte(sel.queue))
		return s.copyReservedLocked(s.ix.HeldMessage(q, row.ID)).holder
	}
	sel.previewTally.add(state, row, holderIfReserved)
}

// beginSearch prepares sel to search the next batch of messages in this state, and returns how many bytes of each body
// to fetch. Bodies, and the places where they match, are needed only while a preview still collects samples.
func (sel *selection) beginSearch(state MessageState) (bodyBytes int) {
	tally := sel.previewTally
	if tally == nil {
		return 0
	}

	sel.findings.locatesMatches = tally.needsSamples(state)
	if tally.fields != nil {
		clear(tally.fields.batchByID)
		sel.findings.locatesMatches = true // any message may be the first to match in its field
	}

	if sel.findings.locatesMatches {
		return shownBytes
	}
	return 0
}

// reportProgress adds a batch of searched messages to the count, and calls t.Progress. It does nothing if t or the
// callback is nil.
func (t *previewTally) reportProgress(searched int64) {
	if t == nil || t.Progress == nil {
		return
	}

	t.searched += searched
	total := max(t.total, t.searched) // the total from before the search may be too low
	t.Progress(t.searched, total, t.matches)
}
