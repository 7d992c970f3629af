package api

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"qserver/access"
	"qserver/admin/history"
	"qserver/internal/apitypes"
	"qserver/internal/httpjson"
	"qserver/storage"
)

// Counts are the counters of one queue, or their sums over all queues.
type Counts apitypes.Counts

// CountsOf returns the counters of a queue.
func CountsOf(q *storage.QueueStats) Counts {
	return Counts{
		Items:                q.Items,
		Ready:                q.Ready,
		Delayed:              q.Delayed,
		Reserved:             q.Reserved,
		Dead:                 q.Dead,
		Bytes:                q.Bytes,
		AgeMS:                q.Age.Milliseconds(),
		Waiters:              q.Waiters,
		EnqueuedTotal:        q.TotalItems,
		AckedTotal:           q.TotalAcked,
		PurgedTotal:          q.TotalPurged,
		ExpiredTotal:         q.TotalExpired,
		ReturnedTotal:        q.Returned,
		GetsTotal:            q.Gets,
		GetMissesTotal:       q.GetMisses,
		FailedAttemptsTotal:  q.FailedAttempts,
		HandledFailuresTotal: q.TotalHandled,
	}
}

// queueToJSON returns the JSON form of a queue, with its recent rates and its most severe problem.
func (h *Handler) queueToJSON(q *storage.QueueStats, state serverState) apitypes.Queue {
	recent := h.recentActivity(q.Name)
	now := h.now()

	// Retries are among the delayed messages. If the store does not track them all, other delayed ones may be retries
	// too.
	hasOtherDelayed := q.Delayed > q.Retrying
	retryCountMayBeLow := hasOtherDelayed && !h.Store.TracksAllRetries([]byte(q.Name))

	result := apitypes.Queue{
		Name:             validUTF8(q.Name),
		NameEscaped:      escapeName(q.Name),
		Counts:           apitypes.Counts(CountsOf(q)),
		Paused:           pauseToJSON(q.Pause, now),
		OldestMS:         q.Age.Milliseconds(),
		OldestReservedMS: q.OldestReserved.Milliseconds(),
		LastTakenMS:      unixMilliOrZero(q.LastTaken),
		ConsumersWaiting: q.Waiters,
		ConsumersWorking: q.Working,
		UsualWorkers:     recent.Workers,
		InPerS:           roundRate(recent.In),
		OutPerS:          roundRate(recent.Out),
		MeanMS:           fractionalMillis(recent.Work), // mean run time
		Hour:             recent.Ready,                  // ready messages over the last hour
		Delivered:        q.Gets,
		Redelivered:      q.Redelivered,
		Failed:           q.Failed,
		Lapsed:           q.Lapsed, // expired leases
		Disconnected:     q.Disconnected,
		Died:             q.Died, // messages that became dead letters
		ExpiredEarly:     q.ExpiredEarly,
		Retrying:         q.Retrying,
		RetryingPartial:  retryCountMayBeLow,
		FailureRate:      roundRate(q.FailureRate),
		HandledPerS:      roundRate(recent.Handled), // jobs that failed but were acked
		HandledFailures:  state.handledFailures[q.Name],
		GroupsFull:       q.GroupsFull,
		HeldGroups:       q.HeldGroups,
		RestingGroups:    q.RestingGroups,
		StoreWait:        storeWaitToJSON(state.storeWaits[q.Name]),
	}

	h.setWorstProblem(&result, q, now, state)
	return result
}

// setWorstProblem fills in the fields of result that describe the most severe problem of q.
func (h *Handler) setWorstProblem(result *apitypes.Queue, q *storage.QueueStats, now time.Time, state serverState) {
	result.Problem = h.worstProblemKind(q, now, state)
	since := problemSince(q, result.Problem, now)
	result.ProblemSinceMS = unixMilliOrZero(since)

	switch {
	case result.Problem == apitypes.ProblemClassFailing:
		result.ProblemSinceMS = state.failingClasses[q.Name][0].FailingSince
	case result.Problem == apitypes.ProblemUnsafeAcks:
		result.ProblemText = unsafeAcksText(q)
	case result.Problem == apitypes.ProblemUnreadable:
		result.ProblemText = stoppedText(q)
	case result.Problem == apitypes.ProblemRefused && hasNoreplyRefusals(q, now):
		result.ProblemText = noreplyRefusalsText(q)
	case result.Problem == apitypes.ProblemFailing && q.SpinningJob != 0: // this job keeps being retried without a delay
		problem := queueProblem(q, result.Problem, now)
		h.addAdvice(&problem, q.Name)
		result.ProblemJob = problem.Job
		result.ProblemAttempts = problem.Attempts
		result.ProblemAdvice = problem.Advice
		result.ProblemCommand = problem.Command
	}
}

// recentActivity returns a queue's recent activity, or the zero value if no history is recorded.
func (h *Handler) recentActivity(name string) history.Recent {
	if h.History == nil {
		return history.Recent{}
	}
	return h.History.Recent(name)
}

// roundRate rounds a rate to three decimal places.
func roundRate(rate float64) float64 {
	text := strconv.FormatFloat(rate, 'f', 3, 64)
	rounded, _ := strconv.ParseFloat(text, 64) // cannot fail on the output of FormatFloat
	return rounded
}

// fractionalMillis converts d to milliseconds with three decimal places.
func fractionalMillis(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }

// showQueue responds with the counts, rates and most severe problem of the queue in the path.
func showQueue(r *request) error {
	q, ok := r.queueStats()
	if !ok {
		return r.queueNotFound()
	}

	response := r.handler.queueToJSON(&q, r.handler.currentState())
	if response.Paused != nil {
		r.handler.setPausingPattern(response.Paused, r.scope.Name)
	}

	httpjson.Write(r.w, http.StatusOK, response)
	return nil
}

// checkQueueExists returns a notFound error unless the queue in the path exists or is paused by a pattern.
func (r *request) checkQueueExists() error {
	if _, ok := r.queueStats(); !ok {
		return r.queueNotFound()
	}
	return nil
}

// ignoreNotFound turns storage.ErrNotFound into nil. A queue that passes request.checkQueueExists may not exist in the
// store, and then counts as empty.
func ignoreNotFound(err error) error {
	if errors.Is(err, storage.ErrNotFound) {
		return nil
	}
	return err
}

func (r *request) queueNotFound() error {
	return notFound{fmt.Errorf("there is no queue %q", r.scope.Name)}
}

// sortValueFunc returns the function that computes a queue's sort value for ?sort=by. It returns nil for "name" and for
// unknown values.
func (h *Handler) sortValueFunc(by string) func(q *storage.QueueStats) int64 {
	perHour := func(rate float64) int64 { return int64(rate * 3600) }

	// Sort values are integers, so rates are scaled up to keep small ones apart.
	funcsByName := map[string]func(q *storage.QueueStats) int64{
		"trouble":      h.urgencyFunc(),
		"ready":        func(q *storage.QueueStats) int64 { return q.Ready },
		"reserved":     func(q *storage.QueueStats) int64 { return q.Reserved },
		"delayed":      func(q *storage.QueueStats) int64 { return q.Delayed },
		"retrying":     func(q *storage.QueueStats) int64 { return q.Retrying },
		"failure_rate": func(q *storage.QueueStats) int64 { return int64(q.FailureRate * 1e6) },
		"dead":         func(q *storage.QueueStats) int64 { return q.Dead },
		"bytes":        func(q *storage.QueueStats) int64 { return q.Bytes },
		"age":          func(q *storage.QueueStats) int64 { return q.Age.Milliseconds() },
		"workers":      func(q *storage.QueueStats) int64 { return q.Waiters + q.Working },
		"in":           func(q *storage.QueueStats) int64 { return perHour(h.recentActivity(q.Name).In) },
		"out":          func(q *storage.QueueStats) int64 { return perHour(h.recentActivity(q.Name).Out) },
	}
	return funcsByName[by]
}

// urgencyFunc returns a function that scores how urgently a queue needs attention. A more severe problem scores higher,
// and the number of messages breaks ties.
func (h *Handler) urgencyFunc() func(q *storage.QueueStats) int64 {
	now := h.now()
	state := h.currentState()

	return func(q *storage.QueueStats) int64 {
		const severityWeight = int64(1) << 40
		const maxMessages = severityWeight - 1 // so that no backlog outweighs a step in severity

		kind := h.worstProblemKind(q, now, state)
		if kind == "" {
			return min(q.Ready, maxMessages)
		}

		messages := q.Ready + q.Retrying
		if kind == apitypes.ProblemDead {
			messages = q.Dead
		}

		severity := len(kindsOfProblems) - slices.Index(kindsOfProblems, kind) // the list starts with the worst
		return int64(severity)*severityWeight + min(messages, maxMessages)
	}
}

// listQueues responds with a page of the queues that the user may see, filtered and sorted as the query says.
func listQueues(r *request) error {
	query, limit, err := r.beginList() // waits if too many listings are running
	if err != nil {
		return err
	}
	list, err := r.handler.parseQueueList(query, limit)
	if err != nil {
		return err
	}

	var rows []rankedQueue
	var hasMore bool
	err = r.handler.scanThrottle.Take(r.Context(), func() error {
		rows, hasMore = list.readPage(r) // also sets list.total and list.matching
		return nil
	})
	if err != nil {
		return err
	}

	nextURL := ""
	if hasMore {
		nextURL = list.urlAfter(r, query, &rows[len(rows)-1])
	}

	totals := apitypes.QueueList{PausedPatterns: r.patternPauses(), Total: list.total, Matching: list.matching}
	writeList(r.w, "queues", r.handler.listedQueues(rows), (*listedQueue).toJSON, nextURL, totals)
	return nil
}

// parseQueueList returns an empty list with the filters, order and cursor that query asks for.
func (h *Handler) parseQueueList(query url.Values, limit int) (*queueList, error) {
	list := &queueList{
		limit:  limit,
		prefix: query.Get("prefix"),
		filter: strings.ToLower(query.Get("filter")),
	}

	if err := list.parseOrder(h, query); err != nil {
		return nil, err
	}
	if err := list.parseCursor(query.Get("after")); err != nil {
		return nil, err
	}

	// The URL of a later page can carry the totals from the first, which saves counting the queues again.
	if err := list.parseCounts(query.Get("counted")); err != nil {
		return nil, err
	}
	return list, nil
}

// listedQueue is a row of the list of queues that has yet to be sent. A stalled client keeps a page of them in memory,
// so it has only what the response needs.
type listedQueue struct {
	name string
	row  apitypes.Queue // without the encoded names, which can be three times as long
}

func (q *listedQueue) toJSON() any {
	row := q.row
	row.Name, row.NameEscaped = validUTF8(q.name), escapeName(q.name)
	return row
}

// listedQueues returns the rows for a page of queues. If a pattern pauses a queue, its row names the pattern.
func (h *Handler) listedQueues(page []rankedQueue) []listedQueue {
	state := h.currentState() // the server's role and failing job classes, to find each queue's problem
	listed := make([]listedQueue, len(page))
	for i := range page {
		q := &page[i].queue
		row := h.queueToJSON(q, state)
		if row.Paused != nil {
			h.setPausingPattern(row.Paused, q.Name)
		}

		row.Name, row.NameEscaped = "", ""
		listed[i] = listedQueue{name: q.Name, row: row}
	}
	return listed
}

// queueList reads one page of a sorted list of queues. There may be very many, so it keeps only those that can be on
// the page.
type queueList struct {
	limit          int
	prefix, filter string                          // filter in lower case
	sortValue      func(*storage.QueueStats) int64 // sorts by it; nil: by name
	reverse        bool

	after       *rankedQueue  // the page starts after this row; nil for the first page
	candidates  []rankedQueue // rows that may be on the page
	trimmed     bool          // trimmed to limit+1 rows, so none after candidates[limit] can be on the page
	total       int64
	matching    int64
	countsKnown bool // total and matching are known without a scan
}

// maxQueuesToRecount is the number of queues above which later pages reuse the counts of the first, so that a full
// listing takes linear time.
const maxQueuesToRecount = 2000

func (l *queueList) sortsByName() bool { return l.sortValue == nil }

func (l *queueList) ascendsByName() bool { return l.sortsByName() && !l.reverse }

type rankedQueue struct {
	value int64
	queue storage.QueueStats
}

// parseOrder reads the parameters sort and order.
func (l *queueList) parseOrder(h *Handler, query url.Values) error {
	sortBy := cmp.Or(query.Get("sort"), "name")
	l.sortValue = h.sortValueFunc(sortBy)
	if l.sortValue == nil && sortBy != "name" {
		return badRequest{fmt.Errorf("sort is %q; it can be name, trouble, ready, reserved, delayed, retrying, "+
			"dead, bytes, age, in, out, failure_rate or workers", sortBy)}
	}

	switch order := query.Get("order"); order {
	case "": // names ascend and numbers descend
	case "asc":
		l.reverse = !l.sortsByName()
	case "desc":
		l.reverse = l.sortsByName()
	default:
		return badRequest{fmt.Errorf("order is %q; it can be asc or desc", order)}
	}
	return nil
}

// parseCounts reads TOTAL.MATCHING. In a long listing by name, the URL carries these counts of the first page, so that
// later pages need no full scan.
func (l *queueList) parseCounts(counted string) error {
	if counted == "" || !l.ascendsByName() {
		return nil
	}

	if _, err := fmt.Sscanf(counted, "%d.%d", &l.total, &l.matching); err != nil {
		return badRequest{errors.New("counted is invalid: use the value from the URL of the next page")}
	}

	l.countsKnown = true
	return nil
}

// urlAfter returns the URL of the page that follows the row last. It modifies query.
func (l *queueList) urlAfter(r *request, query url.Values, last *rankedQueue) string {
	// The cursor is NAME, or VALUE.NAME if the list is sorted by a number.
	after := last.queue.Name
	if !l.sortsByName() {
		after = strconv.FormatInt(last.value, 10) + "." + after
	}

	// In the store's own order, a page needs a full scan only for the totals. A long list passes them on instead.
	if l.ascendsByName() && l.total > maxQueuesToRecount {
		query.Set("counted", fmt.Sprintf("%d.%d", l.total, l.matching))
	}
	return r.nextPageURL(query, after)
}

// parseCursor parses the cursor of the page. It is NAME, or VALUE.NAME if the list is sorted by a number.
func (l *queueList) parseCursor(after string) error {
	if after == "" {
		return nil
	}

	l.after = new(rankedQueue)
	l.after.queue.Name = after
	if l.sortsByName() {
		return nil
	}

	number, name, ok := strings.Cut(after, ".")
	value, err := strconv.ParseInt(number, 10, 64)
	if err != nil || !ok {
		return badRequest{errors.New("after is invalid: use the value from the URL of the next page")}
	}

	l.after.value = value
	l.after.queue.Name = name
	return nil
}

// compare orders rows by descending value and then by name, or the opposite way if l.reverse is set.
func (l *queueList) compare(a, b *rankedQueue) int {
	order := cmp.Compare(b.value, a.value)
	if order == 0 {
		order = cmp.Compare(a.queue.Name, b.queue.Name)
	}

	if l.reverse {
		return -order
	}
	return order
}

// readPage returns the requested page of queues in sorted order, and whether another page follows. It also sets l.total
// to the number of queues that the user may see, and l.matching to how many of those pass the filters.
func (l *queueList) readPage(r *request) (rows []rankedQueue, hasMore bool) {
	seesAll := r.user.Permissions.MayAll(access.Count, "")

	// If every queue is visible and matches, the store already knows the counts.
	listsAll := seesAll && l.filter == "" && l.prefix == ""
	if listsAll && l.ascendsByName() {
		l.total = r.store.Stats().Queues
		l.matching = l.total
		l.countsKnown = true
	}

	if l.countsKnown {
		l.collectPage(r, seesAll)
	} else {
		l.total, l.matching = l.collectAndCount(r, seesAll)
	}
	return l.trimToPage()
}

// collectPage adds the queues of the requested page to l.candidates, plus one more if another page follows. The list
// must be in ascending order of name, which is the order in which the store yields queues.
func (l *queueList) collectPage(r *request, seesAll bool) {
	startAfter := fromStart
	if l.after != nil {
		startAfter = l.after.queue.Name
	}

	r.store.EachQueue(startAfter, func(q *storage.QueueStats) bool {
		if !seesAll && !r.mayListQueue(q.Name) {
			return true
		}

		if l.matchesName(q.Name) {
			l.add(q)
		}
		return len(l.candidates) <= l.limit
	})
}

// collectAndCount scans all queues, and adds to l.candidates those that may belong on the page. It returns how many
// queues the user may see, and how many of those match the filters.
func (l *queueList) collectAndCount(r *request, seesAll bool) (total, matching int64) {
	r.store.EachQueue(fromStart, func(q *storage.QueueStats) bool {
		if !seesAll && !r.mayListQueue(q.Name) {
			return true
		}

		total++
		if l.matchesName(q.Name) {
			matching++
			l.add(q)
		}
		return true
	})
	return total, matching
}

// trimToPage reduces the candidates to the sorted rows of the page, and reports whether another page follows.
func (l *queueList) trimToPage() (rows []rankedQueue, hasMore bool) {
	l.sortAndTrim()
	hasMore = len(l.candidates) > l.limit
	if hasMore {
		l.candidates = l.candidates[:l.limit]
	}
	return l.candidates, hasMore
}

// matchesName reports whether a queue's name starts with ?prefix= and, ignoring case, contains ?filter=.
func (l *queueList) matchesName(name string) bool {
	if !strings.HasPrefix(name, l.prefix) {
		return false
	}
	return l.filter == "" || strings.Contains(strings.ToLower(name), l.filter)
}

// add keeps a copy of q if it can still be on the page.
func (l *queueList) add(q *storage.QueueStats) {
	// Fill in only the sort keys for now, because most queues need not be copied.
	row := rankedQueue{}
	if !l.sortsByName() {
		row.value = l.sortValue(q)
	}
	row.queue.Name = q.Name

	onEarlierPage := l.after != nil && l.compare(&row, l.after) <= 0
	if onEarlierPage {
		return
	}

	// After a trim, candidates[limit] is a row that is known to lie beyond this page.
	onLaterPage := l.trimmed && l.compare(&row, &l.candidates[l.limit]) >= 0
	if onLaterPage {
		return
	}

	row.queue = *q
	l.candidates = append(l.candidates, row)

	trimThreshold := 2*l.limit + 100 // well above a page, so that sorting is rare
	if len(l.candidates) > trimThreshold {
		l.sortAndTrim()
	}
}

// sortAndTrim sorts the candidates and keeps at most limit+1. The extra row shows that there is a next page.
func (l *queueList) sortAndTrim() {
	slices.SortFunc(l.candidates, func(a, b rankedQueue) int { return l.compare(&a, &b) })

	if len(l.candidates) > l.limit {
		l.candidates = l.candidates[:l.limit+1]
		l.trimmed = true
	}
}
