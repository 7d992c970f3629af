package api

import (
	"cmp"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"time"

	"qserver/access"
	"qserver/internal/apitypes"
	"qserver/internal/httpjson"
	"qserver/jobs/storewait"
	"qserver/storage"
)

// maxProblemsPerKind is how many problems of one kind are listed; the others are counted.
const maxProblemsPerKind = 5

// summarize builds the totals and problems of all queues that are visible with the given permissions. It scans every
// queue, so requests use the cached Handler.summary instead.
func (h *Handler) summarize(permissions *access.Permissions, serverProblems []apitypes.Problem) *apitypes.Summary {
	builder := h.newSummaryBuilder(permissions)
	stats := h.Store.Stats()
	builder.addExistingQueues()
	builder.addProblemsOfNonexistentQueues() // never created, or removed while idle
	builder.finishRates()
	builder.countHandledFailures()

	summary := builder.summary
	workers := h.snapshotWorkers(builder.state)
	summary.Workers = countActiveWorkers(workers.connected, builder.now)

	// List the problems of the server and the store, and the worst of those that builder has found in the queues.
	for _, problem := range serverProblems {
		mayNameAnyQueue := problem.Kind == apitypes.ProblemRefused
		if builder.seesAll || !mayNameAnyQueue {
			summary.Problems = append(summary.Problems, problem)
		}
	}
	summary.Problems = append(summary.Problems, storeProblems(&stats, builder.lastRefused, builder.now)...)
	summary.Problems = append(summary.Problems, h.problemsWithAdvice(builder.worst, workers)...)
	summary.Problems = append(summary.Problems, h.batchProblems(&stats, builder.now, builder.isVisible)...)

	// A pause can cover a pattern of queue names, such as mail.*. Add those that no problem has mentioned yet.
	summary.Problems = append(summary.Problems, h.pausedPatternProblems(permissions, summary.Problems, builder.now)...)

	sortByLevel(summary.Problems)
	return summary
}

// summaryBuilder adds up the queues that are visible with one set of permissions.
type summaryBuilder struct {
	handler     *Handler
	permissions *access.Permissions
	seesAll     bool
	now         time.Time
	state       serverState

	summary          *apitypes.Summary
	worst            worstProblems
	lastRefused      time.Time // the latest refusal of an enqueue by any existing queue, visible or not
	failed, attempts float64   // recent ones, for the failure rate
}

// newSummaryBuilder begins a summary of the present moment.
func (h *Handler) newSummaryBuilder(permissions *access.Permissions) *summaryBuilder {
	now := h.now()
	return &summaryBuilder{
		handler:     h,
		permissions: permissions,
		seesAll:     permissions.MayAll(access.Count, ""),
		now:         now,
		state:       h.currentState(),
		summary:     &apitypes.Summary{NowMS: now.UnixMilli(), Master: h.Store.Master(), Problems: []apitypes.Problem{}},
		worst:       worstProblems{byKind: make(map[string][]apitypes.Problem), queuesAffected: make(map[string]int)},
	}
}

// addExistingQueues adds the counts, rates and problems of the queues in the store.
func (b *summaryBuilder) addExistingQueues() {
	b.handler.Store.EachQueue(fromStart, func(q *storage.QueueStats) bool {
		b.lastRefused = later(b.lastRefused, q.LastRefused)
		if b.isVisible(q.Name) {
			addQueueCounts(b.summary, q)
			b.addRates(q)
			b.addProblems(q)
			b.addStoreWait(q)
		}
		return true
	})
}

// addProblemsOfNonexistentQueues adds the problems of queues that were never created, or were removed while idle.
func (b *summaryBuilder) addProblemsOfNonexistentQueues() {
	for _, q := range b.handler.missingQueues(b.state) {
		if b.isVisible(q.Name) {
			b.addProblems(&q)
		}
	}
}

// addProblems offers the problems of q to b.worst, which keeps only the most severe few of each kind.
func (b *summaryBuilder) addProblems(q *storage.QueueStats) {
	for _, kind := range b.handler.appendShownKinds(nil, q, b.now, b.state) {
		withDetails := b.permissions.May(access.See, q.Name)
		problems := b.state.problems(q, kind, b.now, withDetails)
		b.worst.addQueue(kind, problems)
	}
}

// addRates adds the recent failures and throughput of q.
func (b *summaryBuilder) addRates(q *storage.QueueStats) {
	b.failed += q.FailureRate * q.RateWeight
	b.attempts += q.RateWeight

	if !b.seesAll { // otherwise the history has the total rates
		recent := b.handler.recentActivity(q.Name)
		b.summary.InPerS += recent.In
		b.summary.OutPerS += recent.Out
	}
}

// finishRates sets the overall rates. That of failures is the mean of the queues' rates, weighted by recent attempts.
func (b *summaryBuilder) finishRates() {
	summary := b.summary
	if b.seesAll && b.handler.History != nil {
		total := b.handler.History.Total()
		summary.InPerS = total.In
		summary.OutPerS = total.Out
	}

	summary.InPerS = roundRate(summary.InPerS)
	summary.OutPerS = roundRate(summary.OutPerS)

	if b.attempts > 0 {
		summary.FailureRate = roundRate(b.failed / b.attempts)
	}
}

// countHandledFailures adds up the handled failures of the visible queues, including deleted ones.
func (b *summaryBuilder) countHandledFailures() {
	for queue, count := range b.state.handledFailures {
		if b.isVisible(queue) {
			b.summary.HandledFailures += count
		}
	}
}

// isVisible reports whether a queue belongs in the summary.
func (b *summaryBuilder) isVisible(queue string) bool {
	return b.seesAll || b.permissions.May(access.Count, queue)
}

// addQueueCounts adds the message counts of q to the summary's totals, and updates the age of the oldest message.
func addQueueCounts(summary *apitypes.Summary, q *storage.QueueStats) {
	summary.Queues++
	summary.Retrying += q.Retrying
	summary.Ready += q.Ready
	summary.Reserved += q.Reserved
	summary.Delayed += q.Delayed
	summary.Dead += q.Dead

	if !q.Pause.Reserve { // while delivery is paused, old messages are expected
		summary.OldestMS = max(summary.OldestMS, q.Age.Milliseconds())
	}
}

// countActiveWorkers counts the workers that wait for a message, hold one, or have taken one recently.
// A connection that slots share stands for as many workers as it has busy and free slots.
func countActiveWorkers(workers []storage.Worker, now time.Time) (active int) {
	for i := range workers {
		worker := &workers[i]
		holdsMessages := worker.HeldCount > 0
		tookRecently := now.Sub(worker.LastTaken) <= noWorkerFor
		switch {
		case worker.SharesSlots:
			active += int(worker.HeldCount + worker.FreeSlots)
		case worker.Waiting || holdsMessages || tookRecently:
			active++
		}
	}
	return active
}

// worstProblems keeps the worst maxProblemsPerKind problems of each kind, and counts all queues that have that kind.
type worstProblems struct {
	byKind         map[string][]apitypes.Problem
	queuesAffected map[string]int // by kind
}

// addQueue adds one queue's problems of one kind.
func (w *worstProblems) addQueue(kind string, problems []apitypes.Problem) {
	w.queuesAffected[kind]++

	list := append(w.byKind[kind], problems...)
	if len(list) > maxProblemsPerKind {
		slices.SortStableFunc(list, compareSeverity)
		list = list[:maxProblemsPerKind]
	}
	w.byKind[kind] = list
}

// problemsWithAdvice returns the kept problems with their context and advice, the most severe kind first.
func (h *Handler) problemsWithAdvice(worst worstProblems, workers *workerSnapshot) (problems []apitypes.Problem) {
	for _, kind := range kindsOfProblems {
		list := worst.byKind[kind]
		slices.SortStableFunc(list, compareSeverity)

		queuesListed := make(map[string]bool)
		for i := range list {
			queuesListed[list[i].QueueEscaped] = true
			h.explain(&list[i], workers)
		}

		// The last problem of a kind says how many more queues have it.
		if len(list) > 0 {
			omitted := worst.queuesAffected[kind] - len(queuesListed)
			list[len(list)-1].More = int64(omitted)
		}
		problems = append(problems, list...)
	}
	return problems
}

// sortByLevel puts the most urgent problems first, and keeps the order within each level.
func sortByLevel(problems []apitypes.Problem) {
	levels := []string{apitypes.LevelStop, apitypes.LevelWarn, apitypes.LevelNote}
	rank := func(level string) int { return slices.Index(levels, level) }

	slices.SortStableFunc(problems, func(a, b apitypes.Problem) int {
		return cmp.Compare(rank(a.Level), rank(b.Level))
	})
}

// compareSeverity orders problems of one kind, the largest backlog first. Failures and then dead letters break ties.
func compareSeverity(a, b apitypes.Problem) int {
	byBacklog := cmp.Compare(b.Ready+b.Retrying, a.Ready+a.Retrying)
	byFailures := cmp.Compare(b.Failures, a.Failures)
	byDead := cmp.Compare(b.Dead, a.Dead)
	return cmp.Or(byBacklog, byFailures, byDead)
}

// explain adds context to a queue's problem: advice, recent rates and the pattern that paused it.
func (h *Handler) explain(problem *apitypes.Problem, workers *workerSnapshot) {
	name, _ := url.PathUnescape(problem.QueueEscaped) // no error: escapeName has written it
	recent := h.recentActivity(name)
	problem.InPerS = roundRate(recent.In)
	problem.OutPerS = roundRate(recent.Out)
	problem.MeanMS = fractionalMillis(recent.Work)
	problem.UsualWorkers = recent.Workers
	problem.HandledPerS = roundRate(recent.Handled)

	if problem.Paused != nil {
		h.setPausingPattern(problem.Paused, name)
	}
	h.addAdvice(problem, name)

	// Point to a likely cause: the last worker that left the queue, or a mark on the charts, such as a deploy, from the
	// 15 minutes before the problem began.
	switch problem.Kind {
	case apitypes.ProblemNoWorker:
		setLastWorker(problem, workers.departed, workers.storeWaits[name])
		h.setPrecedingMark(problem)
	case apitypes.ProblemFailing, apitypes.ProblemClassFailing:
		h.setPrecedingMark(problem)
	}

	if problem.StoreWait != nil {
		adviseOnStoreWait(problem, name, workers)
	}
}

// setLastWorker names the worker of p's queue that departed last, if any. A worker that has sent one of the hints
// has only closed a connection.
func setLastWorker(p *apitypes.Problem, departed []storage.Departure, hints []storewait.Hint) {
	waiting := waitingProcesses(hints)
	isAffectedQueue := func(name string) bool { return escapeName(name) == p.QueueEscaped }

	var lastDeparture time.Time
	for i := range departed {
		worker := &departed[i]
		servedQueue := slices.ContainsFunc(worker.Queues, isAffectedQueue)
		if servedQueue && worker.At.After(lastDeparture) && !waiting[processOf(worker.Client)] {
			lastDeparture = worker.At
			p.LastWorker = validUTF8(worker.Label())
		}
	}
}

// setPrecedingMark adds the latest chart mark from the 15 minutes before the problem began, if any. Such a mark, a
// deploy for example, is a likely cause.
func (h *Handler) setPrecedingMark(problem *apitypes.Problem) {
	if h.History == nil {
		return
	}

	const maxGap = 15 * time.Minute
	for _, mark := range h.History.Marks() { // newest first
		gapMS := problem.SinceMS - unixMilliOrZero(mark.At)
		if gapMS < 0 {
			continue // added after the problem began
		}

		if gapMS < maxGap.Milliseconds() {
			preceding := markToJSON(mark)
			problem.Mark = &preceding
		}
		return
	}
}

// summaries caches the latest summary for each set of permissions. Many viewers request the same one, and building it
// scans every queue.
type summaries struct {
	mu            sync.Mutex // guards all
	byPermissions map[string]*cachedSummary
	server        []apitypes.Problem // the latest result of Options.Problems
	refreshing    bool               // a call of Options.Problems is running
	refreshed     time.Time          // when server was last updated
}

type cachedSummary struct {
	buildMu sync.Mutex // guards the fields below; held while a summary is built
	summary *apitypes.Summary
	until   time.Time
	took    time.Duration // to make summary
}

// summary returns the cached summary for these permissions, and rebuilds it after about a second. With very many queues
// it is reused for longer, so that rebuilding takes at most 2% of a core. The caller must not modify it.
//
// The caller must hold neither summaries.mu nor cachedSummary.buildMu. Where both are held, buildMu is taken first.
func (h *Handler) summary(permissions *access.Permissions) *apitypes.Summary {
	cached := h.summaries.entryFor(permissions)

	cached.buildMu.Lock()
	defer cached.buildMu.Unlock()

	if time.Now().Before(cached.until) {
		return cached.summary
	}

	problems := h.summaries.serverProblems(h.Problems)
	start := time.Now()
	cached.summary = h.summarize(permissions, problems)

	lifetime := cached.lifetime(time.Since(start))
	cached.until = start.Add(lifetime)
	return cached.summary
}

// entryFor returns the cache entry for these permissions, which it creates if needed.
func (s *summaries) entryFor(permissions *access.Permissions) *cachedSummary {
	s.mu.Lock()
	defer s.mu.Unlock()

	// There is one entry for each set of permissions. Emptying the cache keeps it from growing without limit.
	const maxEntries = 100
	if len(s.byPermissions) > maxEntries {
		s.byPermissions = nil
	}
	if s.byPermissions == nil {
		s.byPermissions = make(map[string]*cachedSummary)
	}

	key := permissions.String()
	cached := s.byPermissions[key]
	if cached == nil {
		cached = new(cachedSummary)
		s.byPermissions[key] = cached
	}
	return cached
}

// lifetime records how long the summary took to build, and returns how long to reuse it. The faster of the last two
// builds counts, so that one stall does not freeze the dashboard. The caller must hold k.buildMu.
func (k *cachedSummary) lifetime(took time.Duration) time.Duration {
	const minLifetime = 900 * time.Millisecond
	const costFactor = 50 // limits building to 2% of a core

	cost := min(took, k.took)
	k.took = took
	return max(minLifetime, costFactor*cost)
}

// serverProblems returns the server-wide problems. fetch may have to query other servers, so it runs in the background,
// one call at a time. If it is slow or already running, serverProblems returns the previous result. It takes s.mu, and
// releases it while waiting.
func (s *summaries) serverProblems(fetch func() []apitypes.Problem) []apitypes.Problem {
	if fetch == nil {
		return nil
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	if s.refreshing {
		return s.server
	}

	refreshed := s.startRefreshLocked(fetch)
	s.awaitRefreshLocked(refreshed)
	return s.server
}

// startRefreshLocked calls fetch in the background, and returns a channel that is closed once s.server has the result.
func (s *summaries) startRefreshLocked(fetch func() []apitypes.Problem) <-chan struct{} {
	s.refreshing = true
	refreshed := make(chan struct{})

	go func() {
		defer close(refreshed)
		problems := fetch()

		s.mu.Lock()
		defer s.mu.Unlock()

		s.server = problems
		s.refreshing = false
		s.refreshed = time.Now()
	}()

	return refreshed
}

// awaitRefreshLocked waits a limited time for refreshed to be closed, and releases s.mu meanwhile.
func (s *summaries) awaitRefreshLocked(refreshed <-chan struct{}) {
	// Wait longer if the previous result is stale. Otherwise an occasional caller would never learn of a hung server.
	timeout := 100 * time.Millisecond
	if time.Since(s.refreshed) > 10*time.Second {
		timeout = 2 * time.Second
	}

	s.mu.Unlock()
	select {
	case <-refreshed:
	case <-time.After(timeout):
	}
	s.mu.Lock()
}

// showSummary responds with the totals and problems of the queues that the user may see.
func showSummary(r *request) error {
	summary := r.handler.summary(r.user.Permissions)
	httpjson.Write(r.w, http.StatusOK, summary)
	return nil
}
