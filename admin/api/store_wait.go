package api

import (
	"cmp"
	"slices"

	"qserver/internal/apitypes"
	"qserver/jobs/storewait"
	"qserver/storage"
)

// storeWaits returns the hints of the workers that wait for a store of their application.
func (h *Handler) storeWaits() []storewait.Hint {
	if h.isLeader() {
		return h.Store.StoreWaits()
	}
	return nil
}

// storeWaitToJSON summarizes hints. It returns nil if there are none.
func storeWaitToJSON(hints []storewait.Hint) *apitypes.StoreWait {
	if len(hints) == 0 {
		return nil
	}

	summary := storewait.Summarize(hints)
	return &apitypes.StoreWait{
		Worker:  validUTF8(summary.Worker),
		Workers: summary.Workers,
		Stores:  summary.Stores,
		SinceMS: unixMilliOrZero(summary.Since),
		Text:    validUTF8(summary.String()),
	}
}

// storeWaitExplains reports whether workers that wait for a store can be the cause of this kind of problem.
func storeWaitExplains(kind string) bool {
	switch kind {
	case apitypes.ProblemNoWorker, apitypes.ProblemStuck, apitypes.ProblemOverdue, apitypes.ProblemGrowing:
		return true
	}
	return false
}

// waitingProcesses returns the set of worker processes that have sent hints. Look up a client with processOf.
func waitingProcesses(hints []storewait.Hint) map[storewait.Worker]bool {
	processes := make(map[storewait.Worker]bool)
	for _, hint := range hints {
		processes[hint.Process()] = true
	}
	return processes
}

// processOf identifies the worker process to which a connection belongs.
func processOf(client storage.Client) storewait.Worker {
	return storewait.Worker{Address: client.Address, User: client.User, Name: client.Name}.Process()
}

// adviseOnStoreWait replaces the advice for a problem that has a StoreWait. If the wait need not be the only cause,
// the usual advice follows. For example, workers that hold jobs and have sent no hint may really hang.
func adviseOnStoreWait(problem *apitypes.Problem, queue string, workers *workerSnapshot) {
	advice := problem.StoreWait.Text + "; make sure that " + storewait.Describe(problem.StoreWait.Stores...) +
		" accepts writes"

	switch problem.Kind {
	case apitypes.ProblemNoWorker:
		if problem.LastWorker != "" {
			advice += ", and start any other workers that should be running"
		}
	case apitypes.ProblemGrowing:
		advice += ", and add workers if the backlog still grows"
	case apitypes.ProblemStuck, apitypes.ProblemOverdue:
		if workers.othersHoldJobs(queue) {
			advice += ", and restart the other workers if they hang"
		}
	}
	problem.Advice = advice
}

// workerSnapshot is what the server knows about its workers at one moment.
type workerSnapshot struct {
	connected  []storage.Worker
	departed   []storage.Departure
	storeWaits map[string][]storewait.Hint // by queue
}

// snapshotWorkers lists the workers, and combines them with the hints in state.
func (h *Handler) snapshotWorkers(state serverState) *workerSnapshot {
	connected, departed := h.Store.Workers()
	return &workerSnapshot{connected: connected, departed: departed, storeWaits: state.storeWaits}
}

// othersHoldJobs reports whether a worker that does not wait for a store holds a job of the queue.
func (s *workerSnapshot) othersHoldJobs(queue string) bool {
	waiting := waitingProcesses(s.storeWaits[queue])
	isOfQueue := func(msg storage.HeldMessage) bool { return msg.Queue == queue }

	return slices.ContainsFunc(s.connected, func(worker storage.Worker) bool {
		return slices.ContainsFunc(worker.Held, isOfQueue) && !waiting[processOf(worker.Client)]
	})
}

// addStoreWait lists q in the summary if any of its workers waits for a store. It keeps the queues with the most
// messages, and counts the others.
func (b *summaryBuilder) addStoreWait(q *storage.QueueStats) {
	wait := storeWaitToJSON(b.state.storeWaits[q.Name])
	if wait == nil {
		return
	}

	list := append(b.summary.StoreWaits, apitypes.QueueStoreWait{
		Queue:        validUTF8(q.Name),
		QueueEscaped: escapeName(q.Name),
		Items:        q.Items,
		StoreWait:    *wait,
	})
	slices.SortStableFunc(list, func(a, b apitypes.QueueStoreWait) int { return cmp.Compare(b.Items, a.Items) })

	if len(list) > maxProblemsPerKind {
		list = list[:maxProblemsPerKind]
		b.summary.MoreStoreWaits++
	}
	b.summary.StoreWaits = list
}

// visibleStoreWaits returns the hints for the queues that the sender may see.
func (r *request) visibleStoreWaits() []storewait.Hint {
	isHidden := func(hint storewait.Hint) bool { return !r.mayListQueue(hint.Queue) }
	return slices.DeleteFunc(r.handler.storeWaits(), isHidden)
}

// countAbsentWaiters counts, for each queue, the workers that seem absent because they wait for a store: they neither
// hold nor request one of its jobs.
func countAbsentWaiters(workers []storage.Worker, hints []storewait.Hint) map[string]int64 {
	absent := make(map[string]map[storewait.Worker]bool)
	for queue, ofQueue := range storewait.ByQueue(hints) {
		absent[queue] = waitingProcesses(ofQueue)
	}

	for i := range workers {
		worker := &workers[i]
		process := processOf(worker.Client)
		for _, msg := range worker.Held {
			delete(absent[msg.Queue], process)
		}
		if worker.Waiting {
			for _, queue := range worker.Queues {
				delete(absent[queue], process)
			}
		}
	}

	counts := make(map[string]int64)
	for queue, processes := range absent {
		counts[queue] = int64(len(processes))
	}
	return counts
}

// waitingWorkers returns one row for each worker process and store in hints, sorted by name and address.
func (r *request) waitingWorkers(hints []storewait.Hint) []apitypes.WaitingWorker {
	type rowKey struct {
		process storewait.Worker
		store   string
	}
	byRow := make(map[rowKey][]storewait.Hint)
	for _, hint := range hints {
		key := rowKey{hint.Process(), hint.Store}
		byRow[key] = append(byRow[key], hint)
	}

	var rows []apitypes.WaitingWorker
	for _, related := range byRow {
		var queues []string
		for _, hint := range related {
			queues = append(queues, hint.Queue)
		}
		slices.Sort(queues)

		oldest := slices.MinFunc(related, func(a, b storewait.Hint) int { return a.Since.Compare(b.Since) })
		rows = append(rows, apitypes.WaitingWorker{
			Address:    validUTF8(oldest.Address),
			User:       validUTF8(oldest.User),
			Name:       validUTF8(oldest.Name),
			QueueNames: r.visibleQueues(slices.Compact(queues)),
			Store:      oldest.Store,
			SinceMS:    unixMilliOrZero(oldest.Since),
		})
	}

	slices.SortFunc(rows, func(a, b apitypes.WaitingWorker) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Address, b.Address), cmp.Compare(a.Store, b.Store))
	})
	return rows
}
