package api

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"
	"unicode"

	"qserver/internal/apitypes"
)

// The limits of the problem log.
const (
	endsAfter         = 10 * time.Second  // a problem has ended once it has not been observed for this long
	flappingEndsAfter = 5 * time.Minute   // the same for a problem that returned within this time of its end
	forgetAfter       = flappingEndsAfter // how long an ended problem is remembered
	logPeriod         = time.Minute
	beginsPerPeriod   = 20  // of each kind
	maxTracked        = 500 // problems of each kind
)

// problemKey identifies a problem over time. queue is the raw name.
type problemKey struct{ kind, queue, server string }

// loggedProblem is a problem whose beginning is in the log.
type loggedProblem struct {
	fingerprint          string // as last logged
	began, changed, seen time.Time
	ended, flapping      bool
}

// kindLimit is the rate limit of one kind, so that a flood of one hides no other.
type kindLimit struct {
	periodStart time.Time // when the current period began
	begins      int       // in this period
	tracked     int

	suppressed         int // queues that were only counted, as last logged
	suppressedLoggedAt time.Time
}

// problemLog turns repeated observations of problems into log lines. It is not safe for concurrent use.
// A round consists of beginRound, calls of observe and keepOpen for the current problems, and endRound.
type problemLog struct {
	log      *slog.Logger
	describe Describer
	now      time.Time
	leads    bool
	problems map[problemKey]*loggedProblem
	limits   map[string]*kindLimit
}

func newProblemLog(log *slog.Logger, describe Describer) *problemLog {
	return &problemLog{
		log:      log,
		describe: describe,
		problems: make(map[problemKey]*loggedProblem),
		limits:   make(map[string]*kindLimit),
	}
}

// beginRound starts a round of observations. If the server's role has changed, it forgets all problems without logging
// their end, because the new role may be unable to observe them.
func (l *problemLog) beginRound(leads bool) {
	if leads != l.leads {
		for _, problem := range l.problems {
			if !problem.ended {
				l.log.Info("the server's role has changed, so its earlier problems are no longer tracked")
				break
			}
		}

		clear(l.problems)
		clear(l.limits)
	}

	l.now = time.Now()
	l.leads = leads
}

// quotaFor returns the rate limit of a kind of problem, and starts a new period if the last one is over.
func (l *problemLog) quotaFor(kind string) *kindLimit {
	quota := l.limits[kind]
	if quota == nil {
		quota = new(kindLimit)
		l.limits[kind] = quota
	}

	if l.now.Sub(quota.periodStart) >= logPeriod {
		quota.periodStart = l.now
		quota.begins = 0
	}
	return quota
}

// remainingQuota returns how many more problems of a kind may begin now.
func (l *problemLog) remainingQuota(kind string) int {
	quota := l.quotaFor(kind)
	beginsLeft := beginsPerPeriod - quota.begins
	roomToTrack := maxTracked - quota.tracked
	return min(beginsLeft, roomToTrack)
}

// isOpen reports whether the log has the beginning of a problem, but not yet its end.
func (l *problemLog) isOpen(key problemKey) bool {
	problem := l.problems[key]
	return problem != nil && !problem.ended
}

// keepOpen notes that a problem has not ended, although it may be hidden.
func (l *problemLog) keepOpen(key problemKey) {
	if l.isOpen(key) {
		l.problems[key].seen = l.now
	}
}

// observe notes that the problems under key, such as the failing job classes of one queue, exist now. It logs them if
// they are new or have changed. addDetails, if not nil, completes each problem just before it is logged.
func (l *problemLog) observe(key problemKey, addDetails func(*apitypes.Problem), problems ...apitypes.Problem) {
	l.keepOpen(key)

	message, shouldLog := l.track(key, fingerprintOf(problems))
	if !shouldLog {
		return
	}

	for _, problem := range problems {
		if addDetails != nil {
			addDetails(&problem)
		}
		l.writeProblem(message, key, &problem)
	}
}

// writeProblem logs problem with its description and advice.
func (l *problemLog) writeProblem(message string, key problemKey, problem *apitypes.Problem) {
	level := slog.LevelWarn
	if problem.Level == apitypes.LevelNote {
		level = slog.LevelInfo
	}

	showError := l.withholdJobError(key.queue, problem)
	text, command := l.describe(problem)
	l.write(level, message, key,
		slog.String("class", problem.Class),
		slog.String("problem", text),
		slog.String("advice", problem.Advice),
		slog.String("show_error", showError),
		slog.String("command", command))
}

// withholdJobError removes a job's error from a problem of the named queue, because it may hold a secret, and the
// server's log has more readers than the queue. It returns the command that shows the error, or "" if there was none.
func (l *problemLog) withholdJobError(queue string, problem *apitypes.Problem) (command string) {
	isOwnError := problem.QuietRefused > 0 // the server's reason for a refusal
	if problem.Error == "" || isOwnError {
		return ""
	}
	problem.Error = ""

	command = "qserver top"
	if problem.Retrying > 0 {
		command = shellCommand("retries", queue)
	}
	_, command = l.describe(&apitypes.Problem{Kind: problem.Kind, Command: command}) // formats it for the log
	return command
}

// track records that a problem has begun or changed, and returns the message for the log. fingerprint stands for the
// problem's details, so a different one means a change. shouldLog is false if there is nothing new, or if a rate limit
// applies.
func (l *problemLog) track(key problemKey, fingerprint string) (message string, shouldLog bool) {
	if l.isOpen(key) {
		return l.trackChange(key, fingerprint)
	}
	return l.trackBeginning(key, fingerprint)
}

// trackChange reports whether to log that an ongoing problem has changed, and if so records its new fingerprint. A
// problem's changes are logged at most once per logPeriod.
func (l *problemLog) trackChange(key problemKey, fingerprint string) (message string, shouldLog bool) {
	logged := l.problems[key]
	loggedRecently := l.now.Sub(logged.changed) < logPeriod
	if fingerprint == logged.fingerprint || loggedRecently {
		return "", false
	}

	logged.fingerprint = fingerprint
	logged.changed = l.now
	return "problem changed", true
}

// trackBeginning starts to track a problem that is new or has returned, and reports whether to log it. Each kind has a
// quota, so that many affected queues cannot flood the log.
func (l *problemLog) trackBeginning(key problemKey, fingerprint string) (message string, shouldLog bool) {
	if l.remainingQuota(key.kind) == 0 {
		return "", false
	}

	endedRecently := l.problems[key] != nil
	quota := l.quotaFor(key.kind)
	quota.begins++
	if !endedRecently {
		quota.tracked++
	}

	l.problems[key] = &loggedProblem{fingerprint: fingerprint, began: l.now, seen: l.now, flapping: endedRecently}
	return "problem began", true
}

// fingerprintOf returns a fingerprint of the problems. A change of it is logged as "problem changed", so it omits
// counts, times and clients, which change constantly.
func fingerprintOf(problems []apitypes.Problem) string {
	hasDigit := func(word string) bool { return strings.ContainsFunc(word, unicode.IsDigit) }

	var fingerprint []byte
	for _, problem := range problems {
		refusedNoreply := problem.QuietRefused > 0
		fingerprint = fmt.Appendln(fingerprint,
			problem.Level, problem.Job, problem.Disconnected, problem.NeverAcks, refusedNoreply)

		if problem.Kind == apitypes.ProblemClassFailing {
			fingerprint = fmt.Appendln(fingerprint, problem.Class)
		}
		if problem.StoreWait != nil {
			fingerprint = fmt.Appendln(fingerprint, problem.StoreWait.Stores)
		}
		if problem.Queue == "" { // server-wide problems differ by their text
			wordsWithoutDigits := slices.DeleteFunc(strings.Fields(problem.Text), hasDigit)
			fingerprint = fmt.Appendln(fingerprint, wordsWithoutDigits)
		}
	}

	return string(fingerprint)
}

// logSuppressedCount logs how many queues have a kind of problem but were left out of the log by its quota. It logs
// only a changed number, and at most once per logPeriod.
func (l *problemLog) logSuppressedCount(kind string, queues int) {
	quota := l.quotaFor(kind)
	loggedRecently := l.now.Sub(quota.suppressedLoggedAt) < logPeriod
	if queues == quota.suppressed || loggedRecently {
		return
	}

	quota.suppressed = queues
	quota.suppressedLoggedAt = l.now
	if queues == 0 {
		l.log.Info("no further queues have this problem", "kind", kind)
		return
	}

	// Suggest the command that lists the queues. l.describe formats it for the log.
	_, command := l.describe(&apitypes.Problem{Kind: kind, Command: "qserver queues"})
	l.log.Warn("further queues have this problem", "kind", kind, "queues", queues, "command", command)
}

// endRound logs the end of each problem that has not been seen for a while. An ended problem is remembered for some
// time, so that it counts as flapping if it returns.
func (l *problemLog) endRound() {
	var ended []problemKey
	for key, problem := range l.problems {
		unseenFor := l.now.Sub(problem.seen)
		gracePeriod := endsAfter
		if problem.flapping {
			gracePeriod = flappingEndsAfter
		}

		switch {
		case problem.ended && unseenFor >= forgetAfter:
			delete(l.problems, key)
			l.quotaFor(key.kind).tracked--
		case !problem.ended && unseenFor >= gracePeriod:
			ended = append(ended, key)
		}
	}

	slices.SortFunc(ended, func(a, b problemKey) int {
		return cmp.Or(cmp.Compare(a.kind, b.kind), cmp.Compare(a.queue, b.queue))
	})

	for _, key := range ended {
		problem := l.problems[key]
		lasted := problem.seen.Sub(problem.began).Round(time.Second)
		l.write(slog.LevelInfo, "problem ended", key, slog.Duration("lasted", lasted))

		problem.ended = true
		problem.seen = l.now // forgetAfter counts from here
	}
}

// write logs one line about the problem with this key. It omits empty attributes.
func (l *problemLog) write(level slog.Level, message string, key problemKey, more ...slog.Attr) {
	attrs := []slog.Attr{
		slog.String("kind", key.kind),
		slog.String("queue", key.queue),
		slog.String("server", key.server),
	}
	attrs = append(attrs, more...)

	isEmpty := func(attr slog.Attr) bool { return attr.Value.String() == "" }
	attrs = slices.DeleteFunc(attrs, isEmpty)

	l.log.LogAttrs(context.Background(), level, message, attrs...)
}
