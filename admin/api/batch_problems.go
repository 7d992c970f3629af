package api

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"qserver/internal/apitypes"
	"qserver/storage"
)

// The problems of batches name the queue of the callbacks, but are not that queue's own problems: it need not exist.

// batchProblems returns the problems of the unfinished batches. It names only the queues that isVisible accepts.
func (h *Handler) batchProblems(stats *storage.Stats, now time.Time, isVisible func(queue string) bool) []apitypes.Problem {
	if stats.BatchBytes == 0 {
		return nil
	}

	byQueue := h.Store.BatchUsageByQueue()
	problems := waitingCallbackProblems(byQueue, isVisible)

	// Once most batches are gone, a recent refusal is not the fault of those that remain.
	stillLarge := len(byQueue) > 0 && stats.BatchBytes > stats.BatchLimit/2
	if stillLarge && now.Sub(stats.LastNoBatchMemory) < recentRefusalWindow {
		problems = append(problems, batchMemoryProblem(stats, byQueue, isVisible))
	}
	return problems
}

// batchMemoryProblem describes the refusals for lack of batch memory, and names the queue whose batches have the most.
func batchMemoryProblem(
	stats *storage.Stats, byQueue map[string]*storage.BatchUsage, isVisible func(queue string) bool,
) apitypes.Problem {
	const advice = "let unneeded batches finish, cancel or delete them, or raise -memory"
	problem := apitypes.Problem{
		Kind:    apitypes.ProblemBatchMemory,
		Level:   apitypes.LevelWarn,
		Refused: stats.NoBatchMemory,
		Text:    "new batches are refused, because unfinished ones fill their memory",
		Advice:  advice,
	}

	queue := slices.MinFunc(slices.Collect(maps.Keys(byQueue)), func(a, b string) int {
		return cmp.Or(cmp.Compare(byQueue[b].Bytes, byQueue[a].Bytes), cmp.Compare(a, b))
	})
	if isVisible(queue) {
		nameBatchesOf(&problem, queue)
		usage := byQueue[queue]
		problem.Text += fmt.Sprintf(": the %d of queue %s take %d%% of it",
			usage.Count, problem.Queue, min(100, 100*usage.Bytes/stats.BatchLimit))
	}
	return problem
}

// waitingCallbackProblems returns a problem for each of the queues that refuse the most callbacks.
func waitingCallbackProblems(
	byQueue map[string]*storage.BatchUsage, isVisible func(queue string) bool,
) (problems []apitypes.Problem) {
	var queues []string
	for queue, usage := range byQueue {
		if usage.Waiting > 0 && isVisible(queue) {
			queues = append(queues, queue)
		}
	}
	slices.SortFunc(queues, func(a, b string) int {
		return cmp.Or(cmp.Compare(byQueue[b].Waiting, byQueue[a].Waiting), cmp.Compare(a, b))
	})

	for _, queue := range queues[:min(len(queues), maxProblemsPerKind)] {
		usage := byQueue[queue]
		problem := apitypes.Problem{
			Kind:  apitypes.ProblemCallbacksWaiting,
			Level: apitypes.LevelWarn,
			Text: fmt.Sprintf("%s: callbacks of batches are waiting: %d; the oldest is refused: %s",
				validUTF8(queue), usage.Waiting, validUTF8(usage.Refusal)),
			Advice: "resume the queue, add workers or raise its limit",
		}
		nameBatchesOf(&problem, queue)
		problems = append(problems, problem)
	}

	if omitted := len(queues) - len(problems); omitted > 0 {
		problems[len(problems)-1].More = int64(omitted)
	}
	return problems
}

// nameBatchesOf points p to the batches whose callbacks go to queue.
func nameBatchesOf(p *apitypes.Problem, queue string) {
	p.Queue = validUTF8(queue)
	p.QueueEscaped = escapeName(queue)
	p.Command = shellCommand("batches", queue)
}
