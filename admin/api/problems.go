package api

import (
	"errors"
	"fmt"
	"time"

	"qserver/internal/apitypes"
	"qserver/storage"
)

// When queues have a problem. The store decides when one is failing.
const (
	aloneFor   = time.Minute     // messages wait, and nobody has taken one for so long
	stuckFor   = 5 * time.Minute // messages wait, and none has been done for so long, and for three times the usual time
	growingFor = 5 * time.Minute // the oldest message waits for so long, and more arrive than leave
	heldFor    = 5 * time.Minute // a message in a held group has waited for so long
	overdueFor = time.Hour       // a message is reserved for so long, and for ten times the usual time
	pausedLong = time.Hour
	expiredFor = time.Hour       // after the last message that expired
	unsafeFor  = time.Hour       // after the last sign of unsafe acks
	refusedFor = 5 * time.Minute // after the last refused enqueue
)

// The kinds of problems that queues have, the gravest first.
var kindsOfProblems = []string{apitypes.ProblemNoWorker, apitypes.ProblemFailing, apitypes.ProblemStuck, apitypes.ProblemUnsafeAcks, apitypes.ProblemRefused, apitypes.ProblemCorrupt, apitypes.ProblemGrowing, apitypes.ProblemExpiredEarly, apitypes.ProblemExpired, apitypes.ProblemOverdue, apitypes.ProblemHeld, apitypes.ProblemPaused, apitypes.ProblemDead}

// leads says whether this server delivers messages. Only such a server knows of workers.
func (h *Handler) leads() bool { return !errors.Is(h.Store.Writable(), storage.ErrReadOnly) }

// problemKind returns what is wrong with a queue, and since when, if that is known; "": nothing that this server knows. It is asked for every queue.
func (h *Handler) problemKind(q *storage.QueueStats, now time.Time, leads bool) (kind string, since time.Time) {
	waiting := leads && q.Ready > 0 && !q.Pause.Reserve
	deliverable := now.Add(-q.Age) // when the oldest message was
	switch {
	case waiting && !q.GroupsFull && q.Waiters+q.Working == 0 && q.Age > aloneFor && now.Sub(q.LastTaken) > aloneFor: // workers that poll full groups take nothing
		return apitypes.ProblemNoWorker, later(deliverable, q.LastAcked) // a stray get that was given back ends no standstill
	case q.FailingSince != 0 && !q.Pause.Reserve:
		return apitypes.ProblemFailing, time.UnixMilli(q.FailingSince)
	case waiting && h.stuck(q.Name, now.Sub(later(deliverable, q.LastAcked))):
		return apitypes.ProblemStuck, later(deliverable, q.LastAcked)
	case hasUnsafeAcks(q, now):
		return apitypes.ProblemUnsafeAcks, since
	case q.Refused > 0 && now.Sub(q.LastRefused) < refusedFor:
		return apitypes.ProblemRefused, since
	case q.Unreadable > 0:
		return apitypes.ProblemCorrupt, since
	case waiting && q.Age > growingFor && h.grows(q.Name):
		return apitypes.ProblemGrowing, deliverable
	case q.ExpiredEarly > 0 && now.Sub(q.LastExpiredEarly) < expiredFor:
		return apitypes.ProblemExpiredEarly, since
	case q.TotalExpired > 0 && now.Sub(q.LastExpired) < expiredFor:
		return apitypes.ProblemExpired, since
	case q.OldestReserved > overdueFor && q.OldestReserved > 10*h.usualWork(q.Name):
		return apitypes.ProblemOverdue, now.Add(-q.OldestReserved)
	case waiting && q.HeldAge > heldFor:
		return apitypes.ProblemHeld, now.Add(-q.HeldAge)
	case q.Pause.Reserve && q.Ready+q.Retrying+q.Dead > 0, q.Pause.Enqueue:
		return apitypes.ProblemPaused, time.UnixMilli(q.Pause.Since)
	case q.Dead > q.Provisional:
		return apitypes.ProblemDead, since
	}
	return "", since
}

// storeProblems returns the problems of the store that belong to no queue. lastRefused is the latest refusal by any existing queue.
func storeProblems(st *storage.Stats, lastRefused, now time.Time) (problems []Problem) {
	const queuesFull = "the limit on queues, settings and recurring jobs is reached: remove some, or raise -memory"
	if now.Sub(st.LastNoMemory) < refusedFor {
		advice := "raise -memory"
		if st.QueuesFull {
			advice = queuesFull
		}
		problems = append(problems, Problem{Kind: apitypes.ProblemOutOfMemory, Level: apitypes.LevelStop, Refused: st.NoMemory,
			Text: fmt.Sprintf("enqueues refused for lack of memory: %d; %s", st.NoMemory, advice)})
	}
	if st.QueuesFull && now.Sub(st.LastNoMemory) >= refusedFor {
		problems = append(problems, Problem{Kind: apitypes.ProblemMemory, Level: apitypes.LevelWarn, Text: queuesFull})
	}
	if now.Sub(st.LastHoldLimit) < refusedFor {
		problems = append(problems, Problem{Kind: apitypes.ProblemMemory, Level: apitypes.LevelWarn, HeldGroups: st.Holds,
			Text: fmt.Sprintf("ordered jobs wait because too many groups are held by retries (%d now, and %d reservations): "+
				"fix the failures and run qserver retries QUEUE -now, or raise -memory", st.Holds, st.Reserved)})
	}
	if now.Sub(st.LastReservationLimit) < refusedFor && st.LastReservationLimit.After(st.LastHoldLimit) {
		problems = append(problems, Problem{Kind: apitypes.ProblemMemory, Level: apitypes.LevelWarn,
			Text: fmt.Sprintf("gets refused because too many messages are reserved (%d now): ack or release them, or raise -memory", st.Reserved)})
	}
	if now.Sub(st.LastWaitLimit) < refusedFor {
		problems = append(problems, Problem{Kind: apitypes.ProblemMemory, Level: apitypes.LevelWarn,
			Text: "gets wait for too many nonexistent queues, so some are not woken: wait for fewer, or raise -memory"})
	}
	if st.Damaged {
		problems = append(problems, Problem{Kind: apitypes.ProblemDamaged, Level: apitypes.LevelWarn, Text: "stored data is corrupt: stop the server and run qserver check"})
	}
	if now.Sub(st.LastRefused) < refusedFor && st.LastRefused.After(lastRefused) {
		problems = append(problems, Problem{Kind: apitypes.ProblemRefused, Level: apitypes.LevelWarn, Text: "the first message of a new queue was refused: it exceeds max_bytes or -max-item-size"})
	}
	return problems
}

func later(a, b time.Time) time.Time {
	if a.Before(b) {
		return b
	}
	return a
}

func hasUnsafeAcks(q *storage.QueueStats, now time.Time) bool {
	return q.LastUnsafeAck != nil && now.Sub(time.UnixMilli(q.LastUnsafeAck.At)) < unsafeFor
}

// problemsOf returns the most severe problem of a queue, if any. It always adds unsafe acks, which lose the most jobs while the queue is failing.
func (h *Handler) problemsOf(q *storage.QueueStats, now time.Time, leads bool) []Problem {
	kind, since := h.problemKind(q, now, leads)
	if kind == "" {
		return nil
	}
	problems := []Problem{queueProblem(q, kind, since, now)}
	if kind != apitypes.ProblemUnsafeAcks && hasUnsafeAcks(q, now) {
		problems = append(problems, queueProblem(q, apitypes.ProblemUnsafeAcks, time.Time{}, now))
	}
	return problems
}

func queueProblem(q *storage.QueueStats, kind string, since, now time.Time) Problem {
	p := Problem{Kind: kind, Level: apitypes.LevelWarn, SinceMS: milliseconds(since), Queue: text(q.Name), QueueEscaped: escape(q.Name), Ready: q.Ready, Dead: q.Dead}
	switch kind {
	case apitypes.ProblemNoWorker:
		p.Level = apitypes.LevelStop
	case apitypes.ProblemStuck:
		p.Level, p.HeldMS = apitypes.LevelStop, q.OldestReserved.Milliseconds()
		p.GroupsFull, p.HeldGroups = q.GroupsFull, q.HeldGroups
	case apitypes.ProblemHeld:
		p.HeldGroups = q.HeldGroups
		p.Text = fmt.Sprintf("%s: messages wait in groups that are held by a retry (%d held)", p.Queue, q.HeldGroups)
	case apitypes.ProblemFailing:
		p.Level, p.Failures, p.Retrying, p.Error = apitypes.LevelStop, q.Failures, q.Retrying, text(q.TopError)
		p.FailureRate, p.Handled = rounded(q.FailureRate), q.TotalHandled
	case apitypes.ProblemUnsafeAcks:
		p.UnsafeAcks, p.Client = q.UnsafeAcks, text(q.LastUnsafeAck.Client.Label())
		p.Text = p.Queue + ": " + unsafeAcksText(q)
	case apitypes.ProblemRefused:
		p.Refused = q.Refused
	case apitypes.ProblemCorrupt:
		p.Corrupt = q.Unreadable
	case apitypes.ProblemExpired:
		p.LastExpiredMS = milliseconds(q.LastExpired)
	case apitypes.ProblemPaused:
		p.Level, p.Paused = pauseLevel(now.Sub(since)), (*pausedJSON)(pausedOf(q.Pause))
	case apitypes.ProblemExpiredEarly:
		p.ExpiredEarly = q.ExpiredEarly
	}
	return p
}

func unsafeAcksText(q *storage.QueueStats) string {
	return fmt.Sprintf("acks without a receipt can delete the wrong job, and client %s %s; reserve with gets and a lease, then ack or fail each job with id=RECEIPT",
		text(q.LastUnsafeAck.Client.Label()), q.LastUnsafeAck.Sign)
}

// pauseLevel is the level of a pause of this age.
func pauseLevel(age time.Duration) string {
	if age <= pausedLong {
		return apitypes.LevelNote
	}
	return apitypes.LevelWarn
}

// stuck says whether it is too long that a queue's workers have finished nothing.
func (h *Handler) stuck(queue string, idle time.Duration) bool {
	return idle > stuckFor && idle > 3*h.usualWork(queue)
}

// grows says whether clearly more messages come in than are acked.
func (h *Handler) grows(queue string) bool {
	recent := h.recent(queue)
	return recent.In > 1.1*(recent.Out+recent.Handled)
}

// usualWork is how long a message of a queue is worked on, on average.
func (h *Handler) usualWork(queue string) time.Duration {
	times, _ := h.Store.QueueTimes([]byte(queue))
	n := times.Work.Total()
	if n == 0 {
		return 0
	}
	return time.Duration(times.Work.Sum / float64(n) * float64(time.Second))
}
