package api

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"qserver/internal/apitypes"
	"qserver/storage"
)

const (
	watchQueuesEvery = time.Second     // or less often, so that the scans take at most 1% of a core
	watchServerEvery = 5 * time.Second // it may query other servers
)

// Describer returns a problem as a sentence, and its command as the log should show it.
type Describer = func(*apitypes.Problem) (text, command string)

// LogProblems watches for problems, such as a queue without a worker, and logs when each begins, changes and ends. It
// returns when ctx ends, without waiting for a running call of Options.Problems.
func (h *Handler) LogProblems(ctx context.Context, log *slog.Logger, describe Describer) {
	if !log.Enabled(ctx, slog.LevelWarn) {
		return
	}

	// Unresponsive servers can delay h.Problems, so another goroutine calls it. That goroutine hands its memory
	// problems over, so that they are logged together with the store's.
	var serverMemoryProblems atomic.Pointer[[]apitypes.Problem]
	serverMemoryProblems.Store(new([]apitypes.Problem))
	if h.Problems != nil {
		go h.watchServer(ctx, newProblemLog(log, describe), &serverMemoryProblems)
	}

	h.watchQueues(ctx, newProblemLog(log, describe), &serverMemoryProblems)
}

// watchQueues logs the problems of the queues and the store until ctx ends. It includes memoryProblems, which
// watchServer keeps up to date.
func (h *Handler) watchQueues(ctx context.Context, log *problemLog, memoryProblems *atomic.Pointer[[]apitypes.Problem]) {
	var lastScanTook, scanBeforeTook time.Duration
	for {
		pause := pauseAfterScans(lastScanTook, scanBeforeTook)
		if !sleepUnlessDone(ctx, pause) {
			return
		}
		log.beginRound(h.isLeader())
		problems, lastEnqueueRefusal, took := h.observeQueues(log)
		scanBeforeTook = lastScanTook
		lastScanTook = took

		if ctx.Err() != nil {
			return
		}
		if h.isLeader() != log.leads { // the role changed during the scan
			continue
		}

		problems = append(problems, *memoryProblems.Load()...)
		h.observeStore(log, lastEnqueueRefusal, problems)
		log.endRound()
	}
}

// pauseAfterScans returns a pause that limits scanning to 1% of the time. The faster of two scans counts, so that one
// stall does not silence the log.
func pauseAfterScans(last, previous time.Duration) time.Duration {
	scanTime := min(last, previous)
	return max(watchQueuesEvery, 100*scanTime)
}

// sleepUnlessDone waits for duration, and returns false as soon as ctx is done.
func sleepUnlessDone(ctx context.Context, duration time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(duration):
	}
	return ctx.Err() == nil
}

// watchServer logs the problems of the server and its replicas until ctx ends. It stores memory problems in
// memoryProblemsOut instead, so that watchQueues can log them together with the store's.
func (h *Handler) watchServer(ctx context.Context, log *problemLog, memoryProblemsOut *atomic.Pointer[[]apitypes.Problem]) {
	for sleepUnlessDone(ctx, watchServerEvery) {
		wasLeader := h.isLeader()

		var problems, memoryProblems []apitypes.Problem
		for _, problem := range h.Problems() {
			if problem.Kind == apitypes.ProblemMemory {
				memoryProblems = append(memoryProblems, problem)
			} else {
				problems = append(problems, problem)
			}
		}
		memoryProblemsOut.Store(&memoryProblems)

		// Discard the round if the server's role has changed meanwhile.
		if ctx.Err() == nil && h.isLeader() == wasLeader {
			log.beginRound(wasLeader)
			observeAll(log, problems)
			log.endRound()
		}
	}
}

// observeAll reports problems that belong to no single queue to the log, with default advice for those that have none.
// Problems with the same key are reported together, because the log tracks them as one.
func observeAll(log *problemLog, problems []apitypes.Problem) {
	byKey := make(map[problemKey][]apitypes.Problem)
	for _, problem := range problems {
		defaultAdvice := serverAdvice[problem.Kind]
		if problem.Advice == "" && defaultAdvice != "" {
			problem.Advice = defaultAdvice
			problem.Command = cmp.Or(problem.Command, "qserver status")
		}

		key := problemKey{kind: problem.Kind, queue: problem.Queue, server: problem.Server}
		byKey[key] = append(byKey[key], problem)
	}

	for key, related := range byKey {
		log.observe(key, nil, related...)
	}
}

// observeStore reports the problems of the store and of paused patterns to log, which logs new problems and ends those
// that are no longer reported. others are reported with them, because log merges server-wide problems of one kind.
// lastQueueRefusal is when an existing queue last refused an enqueue.
func (h *Handler) observeStore(log *problemLog, lastQueueRefusal time.Time, others []apitypes.Problem) {
	now := h.now()
	stats := h.Store.Stats()
	problems := append(storeProblems(&stats, lastQueueRefusal, now), others...)
	problems = append(problems, h.batchProblems(&stats, now, func(string) bool { return true })...)

	for _, pattern := range h.Store.PausedPatterns() {
		if pause := patternPause(pattern, now); pause != nil {
			problems = append(problems, h.patternProblem(pattern, pause, now))
		}
	}
	observeAll(log, problems)

	// An out-of-memory problem replaces the warning about too many queues, but does not end it.
	if stats.QueuesFull {
		log.keepOpen(problemKey{kind: apitypes.ProblemMemory})
	}

	// Likewise, a queue's own refusal replaces the server-wide problem of refused enqueues.
	if now.Sub(stats.LastRefused) < recentRefusalWindow {
		log.keepOpen(problemKey{kind: apitypes.ProblemRefused})
	}
}

// unloggedQueues are the queues that have a problem of one kind which is not in the log yet.
type unloggedQueues struct {
	count, capacity int
	largest         []storage.QueueStats // at most capacity, the most messages first
}

// add counts q, and keeps a copy if it is among the largest queues.
func (n *unloggedQueues) add(q *storage.QueueStats) {
	n.count++

	isLargerThan := func(other *storage.QueueStats) bool {
		if q.Items != other.Items {
			return q.Items > other.Items
		}
		return q.Dead > other.Dead
	}
	rank := len(n.largest)
	for rank > 0 && isLargerThan(&n.largest[rank-1]) {
		rank--
	}

	if rank < n.capacity {
		keep := min(len(n.largest), n.capacity-1) // a full list drops its smallest queue
		n.largest = slices.Insert(n.largest[:keep], rank, *q)
	}
}

// observeQueues scans all queues and reports their problems to log, which logs the new and changed ones. It returns the
// problems that name no queue, for the caller to report, the last time that any queue refused an enqueue, and how long
// the scan took.
func (h *Handler) observeQueues(log *problemLog) (unnamed []apitypes.Problem, lastRefused time.Time, took time.Duration) {
	scan := h.newProblemScan(log)
	h.Store.EachQueue(fromStart, func(q *storage.QueueStats) bool {
		scan.visit(q)
		return true
	})

	// Even a queue that does not exist can have a problem, for example if its first enqueue was refused.
	for _, q := range h.missingQueues(scan.state) {
		scan.visit(&q)
	}
	took = time.Since(log.now)

	scan.logNewProblems()
	return scan.withoutQueue, scan.lastRefused, took
}

// problemScan is one pass over all queues for the problem log.
type problemScan struct {
	handler     *Handler
	log         *problemLog
	loggedKinds map[string][]string // by queue, as of the start
	explain     func(*apitypes.Problem)
	now         time.Time
	state       serverState
	kinds       []string // reused for each queue

	newByKind    map[string]*unloggedQueues
	withoutQueue []apitypes.Problem // that name no queue
	lastRefused  time.Time          // the latest refusal of an enqueue by any queue
}

// newProblemScan prepares a scan for the current round of log.
func (h *Handler) newProblemScan(log *problemLog) *problemScan {
	loggedKinds := log.kindsByQueue()
	newByKind := make(map[string]*unloggedQueues)
	for _, kind := range kindsOfProblems {
		newByKind[kind] = &unloggedQueues{capacity: log.remainingQuota(kind)}
	}

	state := h.currentState()
	return &problemScan{
		handler:     h,
		log:         log,
		loggedKinds: loggedKinds,
		explain:     h.newExplainer(state),
		now:         h.now(),
		state:       state,
		newByKind:   newByKind,
	}
}

// visit updates the problems of q that are already in the log, and puts new ones aside until the scan is over.
func (s *problemScan) visit(q *storage.QueueStats) {
	s.lastRefused = later(s.lastRefused, q.LastRefused)

	// A more severe problem or a pause can hide a logged problem, which must not count as its end.
	s.keepHiddenOpen(q)

	s.kinds = s.handler.appendShownKinds(s.kinds[:0], q, s.now, s.state)
	for _, kind := range s.kinds {
		switch {
		case q.Name == "": // stands for refusals that name no queue, which are logged with the store's problems
			problem := queueProblem(q, kind, s.now)
			s.explain(&problem)
			s.withoutQueue = append(s.withoutQueue, problem)
		case s.log.isOpen(problemKey{kind: kind, queue: q.Name}):
			s.observe(kind, q)
		default:
			s.newByKind[kind].add(q)
		}
	}
}

// keepHiddenOpen keeps each logged problem of q open while another problem or a pause only hides it.
func (s *problemScan) keepHiddenOpen(q *storage.QueueStats) {
	for _, kind := range s.loggedKinds[q.Name] {
		if s.handler.hasProblem(q, kind, s.now, s.state) || hiddenByPause(q, kind) {
			s.log.keepOpen(problemKey{kind: kind, queue: q.Name})
		}
	}
}

// logNewProblems logs the problems that the scan has newly found. Logging is capped for each kind, so it names only the
// largest queues, and logs how many others are affected.
func (s *problemScan) logNewProblems() {
	for _, kind := range kindsOfProblems {
		candidates := s.newByKind[kind]
		for i := range candidates.largest {
			s.observe(kind, &candidates.largest[i])
		}

		omitted := candidates.count - len(candidates.largest)
		s.log.logSuppressedCount(kind, omitted)
	}
}

// observe reports q's problems of one kind to the log.
func (s *problemScan) observe(kind string, q *storage.QueueStats) {
	const withDetails = true
	problems := s.state.problems(q, kind, s.now, withDetails)
	s.log.observe(problemKey{kind: kind, queue: q.Name}, s.explain, problems...)
}

// newExplainer returns a function that adds advice and details to a problem. It lists the workers at most once, and
// only if a problem needs them.
func (h *Handler) newExplainer(state serverState) func(*apitypes.Problem) {
	var workers *workerSnapshot

	return func(problem *apitypes.Problem) {
		needsWorkers := problem.Kind == apitypes.ProblemNoWorker || problem.StoreWait != nil
		if needsWorkers && workers == nil {
			workers = h.snapshotWorkers(state)
		}
		h.explain(problem, workers)
	}
}

// kindsByQueue returns the kinds of the tracked problems of each queue.
func (l *problemLog) kindsByQueue() map[string][]string {
	kinds := make(map[string][]string)
	for key := range l.problems {
		kinds[key.queue] = append(kinds[key.queue], key.kind)
	}
	return kinds
}
