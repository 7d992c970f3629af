package api

import (
	"slices"
	"time"

	"qserver/access"
	"qserver/internal/apitypes"
	"qserver/storage"
)

// A paused pattern also covers queues that do not exist yet, so its pause has to be visible without them.

// queueStats returns the queue in the path. One that does not exist is shown as empty while a pattern pauses it.
func (r *request) queueStats() (storage.QueueStats, bool) {
	q, exists := r.store.Queue([]byte(r.scope.Name))
	if exists {
		return q, true
	}
	if err := r.scope.Check(); err != nil {
		return q, false // no queue can have this name
	}

	return r.store.PausedQueue([]byte(r.scope.Name))
}

// pausedPatterns returns the paused patterns that are visible with the given permissions.
func (h *Handler) pausedPatterns(permissions *access.Permissions) []storage.PausedPattern {
	isHidden := func(pattern storage.PausedPattern) bool {
		return !permissions.MayAll(access.Count, pattern.Scope.Name)
	}

	patterns := h.Store.PausedPatterns()
	return slices.DeleteFunc(patterns, isHidden)
}

// patternPause returns the JSON form of a pattern's pause, or nil if the pause has ended.
func patternPause(pattern storage.PausedPattern, now time.Time) *apitypes.Paused {
	pause := pauseToJSON(pattern.Pause, now)
	if pause != nil {
		pause.Pattern = validUTF8(pattern.Scope.String())
	}
	return pause
}

// patternPauses returns the paused patterns for the list of queues.
func (r *request) patternPauses() (pauses []apitypes.Paused) {
	for _, pattern := range r.handler.pausedPatterns(r.user.Permissions) {
		pause := patternPause(pattern, r.handler.now()) // nil if it has ended
		if pause != nil && len(pauses) < defaultLimit {
			pauses = append(pauses, *pause)
		}
	}
	return pauses
}

// pausedPatternProblems returns a problem for each paused pattern that none of the shown problems names.
func (h *Handler) pausedPatternProblems(
	permissions *access.Permissions, shown []apitypes.Problem, now time.Time,
) (problems []apitypes.Problem) {
	for _, pattern := range h.pausedPatterns(permissions) {
		pause := patternPause(pattern, now)
		if pause == nil { // it has ended
			continue
		}

		namesPattern := func(p apitypes.Problem) bool { return p.Paused != nil && p.Paused.Pattern == pause.Pattern }
		if slices.ContainsFunc(shown, namesPattern) {
			continue
		}

		if len(problems) == maxProblemsPerKind {
			problems[maxProblemsPerKind-1].More++ // the last problem counts the omitted ones
		} else {
			problems = append(problems, h.patternProblem(pattern, pause, now))
		}
	}
	return problems
}

// patternProblem describes a paused pattern as a problem, with advice for the operator.
func (h *Handler) patternProblem(pattern storage.PausedPattern, pause *apitypes.Paused, now time.Time) apitypes.Problem {
	problem := apitypes.Problem{
		Kind:         apitypes.ProblemPaused,
		Level:        pauseLevel(now.Sub(pause.Since)),
		Queue:        pause.Pattern,
		QueueEscaped: escapeName(pattern.Scope.String()),
		SinceMS:      pattern.Pause.Since,
		Paused:       pause,
	}

	h.addAdvice(&problem, pattern.Scope.String())
	return problem
}
