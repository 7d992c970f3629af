package api

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"qserver/internal/apitypes"
	"qserver/jobs/attempts"
	"qserver/jobs/storewait"
	"qserver/storage"
)

// serverState is what decides a queue's problems besides its own statistics. It is read once for a pass over all
// queues.
type serverState struct {
	leads           bool
	failingClasses  map[string][]attempts.Stats // by queue; the one that began to fail first comes first
	storeWaits      map[string][]storewait.Hint // by queue
	handledFailures map[string]int64            // by queue: the sum of its rows in /failures
}

// currentState returns each queue's handled failures, and whether this server leads. If it does, it adds each queue's
// failing job classes and the workers that wait for a store.
func (h *Handler) currentState() serverState {
	state := serverState{leads: h.isLeader(), failingClasses: make(map[string][]attempts.Stats)}
	state.storeWaits = storewait.ByQueue(h.storeWaits())

	state.handledFailures = make(map[string]int64)
	for _, group := range h.Store.FailureGroups() {
		state.handledFailures[group.Queue] += group.Count
	}

	if state.leads {
		for _, class := range h.Store.Classes().Failing() {
			state.failingClasses[class.Queue] = append(state.failingClasses[class.Queue], class)
		}
	}

	for _, classes := range state.failingClasses {
		slices.SortFunc(classes, func(a, b attempts.Stats) int {
			if a.FailingSince != b.FailingSince {
				return cmp.Compare(a.FailingSince, b.FailingSince)
			}
			return cmp.Compare(a.Class, b.Class)
		})
	}
	return state
}

// showsFailingClasses reports whether q's failing job classes are listed as problems. They are not while delivery is
// paused, or while the whole queue is failing, so that one incident appears as one problem.
func (s serverState) showsFailingClasses(q *storage.QueueStats) bool {
	if len(s.failingClasses[q.Name]) == 0 {
		return false
	}

	wholeQueueFails := q.FailingSince != 0
	return !wholeQueueFails && !hiddenByPause(q, apitypes.ProblemClassFailing)
}

// problems describes a kind of problem that q is known to have. The result has one entry, except that failing job
// classes get one each, up to maxProblemsPerKind. withDetails adds error texts and class names, which only users who
// may read messages should see.
func (s serverState) problems(q *storage.QueueStats, kind string, now time.Time, withDetails bool) []apitypes.Problem {
	problem := queueProblem(q, kind, now)
	if !withDetails {
		problem.Error = ""
	}
	if kind == apitypes.ProblemFailing {
		problem.HandledFailures = s.handledFailures[q.Name]
	}
	if storeWaitExplains(kind) {
		problem.StoreWait = storeWaitToJSON(s.storeWaits[q.Name])
	}

	classes := s.failingClasses[q.Name]
	failsWithOneClass := kind == apitypes.ProblemFailing && len(classes) == 1
	if withDetails && failsWithOneClass {
		problem.Class = classes[0].Class
	}

	if kind == apitypes.ProblemClassFailing {
		return problemsPerClass(problem, classes, withDetails)
	}
	return []apitypes.Problem{problem}
}

// problemsPerClass returns a copy of problem for each failing job class, up to maxProblemsPerKind.
func problemsPerClass(problem apitypes.Problem, classes []attempts.Stats, withDetails bool) (list []apitypes.Problem) {
	shown := classes[:min(len(classes), maxProblemsPerKind)]
	for _, class := range shown {
		problem.SinceMS = class.FailingSince
		problem.Failures = class.FailedInARow

		// Without their class names the problems would read the same, so one stands for all.
		if !withDetails {
			problem.Text = problem.Queue + ": a job class is failing"
			return []apitypes.Problem{problem}
		}

		problem.Class = class.Class
		problem.Text = fmt.Sprintf("%s: job class %s is failing", problem.Queue, class.Class)
		list = append(list, problem)
	}
	return list
}
