package queue

import (
	"slices"

	"qserver/jobs/errorclass"
)

// A handled failure is an ack or a retry in place that reports an error. No message keeps it, so it is remembered only
// in a FailureGroup. The index and the tree derive the same groups from the records.

// Limits of FailureGroups. With the longest errors they take 3 MiB.
const (
	MaxFailureGroups   = 512
	queueFailureGroups = 64                 // of one queue, so that its unique errors do not evict the groups of others
	failureGroupTTL    = 7 * 24 * 3_600_000 // ms after its last failure
)

// FailureGroup counts the handled failures of a queue that have the same job class and the same error, as errorclass.Of
// returns it.
type FailureGroup struct {
	Key                uint64 // a hash of Queue, Class and Text; never 0
	Queue, Class, Text string
	Error              string // the latest error, in full
	Count              int64
	First, Last        int64 // Unix ms
}

// rank orders groups for eviction, the lowest first. Each failure counts as a minute of recency, up to an hour, so that
// a flood of unique errors does not evict a frequent one.
func (g *FailureGroup) rank() int64 {
	const (
		bonusPerFailureMS = 60_000
		maxFailures       = 60
	)
	return g.Last + bonusPerFailureMS*min(g.Count, maxFailures)
}

func (g *FailureGroup) expired(now int64) bool { return now-g.Last > failureGroupTTL }

// EraseIfExpired reports whether g has expired at now, Unix ms, and if so clears its texts, which may be personal data.
// The other fields stay, so that all replicas still evict the same groups.
func (g *FailureGroup) EraseIfExpired(now int64) bool {
	if !g.expired(now) {
		return false
	}

	g.Class = ""
	g.Text = ""
	g.Error = ""
	return true
}

// FailureGroups has a group in each slot, or the zero value where a stored one was lost. Groups outlive their queues.
type FailureGroups []FailureGroup

// Restore puts a stored group into its slot, and grows s if it is too short.
func (s *FailureGroups) Restore(slot int, grp FailureGroup) {
	missingSlots := max(0, slot+1-len(*s))
	*s = append(*s, make(FailureGroups, missingSlots)...)
	(*s)[slot] = grp
}

// Add counts a failure that a worker has reported with its ack, and returns the index in s of the group that counts it.
// Failures share a group if they have the same queue, the same job class (failure.Class) and a similar error
// (failure.Error). failure.Died is the time of the failure. At the limit of s or of the queue, a new group replaces an
// old one.
func (s *FailureGroups) Add(queue string, failure *Fields) (slot int) {
	text, _ := errorclass.Of(failure.Error)
	key := failureGroupKey(queue, failure.Class, text)

	slot = slices.IndexFunc(*s, func(grp FailureGroup) bool { return grp.Key == key })
	isNew := slot < 0
	if isNew {
		slot = s.slotFor(queue)
	}
	if isNew || (*s)[slot].expired(failure.Died) {
		s.Restore(slot, FailureGroup{Key: key, Queue: queue, First: failure.Died})
	}

	(*s)[slot].addFailure(failure, text)
	return slot
}

// addFailure counts a failure in g. text is its error as errorclass.Of returns it.
func (g *FailureGroup) addFailure(failure *Fields, text []byte) {
	if g.Class == "" && g.Text == "" { // the group is new, or EraseIfExpired has cleared its texts
		g.Class = string(failure.Class)
		g.Text = string(text)
	}

	g.Count++
	g.Last = max(g.Last, failure.Died)

	if g.Error != string(failure.Error) { // the comparison saves an allocation
		g.Error = string(failure.Error)
	}
}

// failureGroupKey returns the nonzero hash that identifies the failures with this queue, job class and error text.
func failureGroupKey(queue string, class, text []byte) uint64 {
	buf := make([]byte, 0, 512)
	buf = appendBytes(buf, []byte(queue))
	buf = appendBytes(buf, class)
	buf = append(buf, text...)
	return errorclass.Hash(buf)
}

// slotFor returns the index in s at which to store a new failure group of queue. That is len(s) while there is room. If
// the queue or s as a whole has reached its limit, it is the index of the group to replace: the one with the lowest
// rank, which reflects how recent and frequent its failures are.
func (s FailureGroups) slotFor(queue string) int {
	lowestOfQueue, groupsOfQueue := s.lowestRanked(func(grp *FailureGroup) bool { return grp.Queue == queue })
	if groupsOfQueue >= queueFailureGroups {
		return lowestOfQueue
	}

	if len(s) < MaxFailureGroups {
		return len(s)
	}

	lowest, _ := s.lowestRanked(func(*FailureGroup) bool { return true })
	return lowest
}

// lowestRanked returns the first slot of the lowest rank among the groups that match, and how many match.
func (s FailureGroups) lowestRanked(match func(*FailureGroup) bool) (slot, matches int) {
	for i := range s {
		if !match(&s[i]) {
			continue
		}

		if matches == 0 || s[i].rank() < s[slot].rank() {
			slot = i
		}
		matches++
	}
	return slot, matches
}

// countHandledFailure counts failure, the HandledFailure of op. Every node does so when it applies that record.
func (ix *Index) countHandledFailure(q *Queue, op *Op, failure *Fields) {
	ix.failureGroups.Add(q.Name, failure)

	// Extend the queue's current period of failures (its streak), which decides whether it is reported as failing. A
	// record from replication or recovery may be old, so it counts only if it is recent enough to affect that.
	failedAt := failure.Died
	isRecent := ix.now-failedAt < finishedIdle
	if op.proposedLocally() {
		streak := ix.failures.countFailure(q, failure.Error, ix.now)
		streak.hasAcks = true
	} else if isRecent {
		streak := ix.replayFailure(q, failure.Error)
		streak.hasAcks = true
	}
}

// CountUnloggedFailure counts a handled failure that no record carries, because a guard keeps its job: see
// Index.CountPlainReply.
func (ix *Index) CountUnloggedFailure(q *Queue, reason []byte) {
	streak := ix.failures.countFailure(q, reason, ix.now)
	streak.hasAcks = true
}

// RestoreFailureGroup adds a failure group that was read from disk.
func (ix *Index) RestoreFailureGroup(slot int, grp FailureGroup) { ix.failureGroups.Restore(slot, grp) }

// FailureGroups returns a copy of the groups that have not expired at now, Unix ms.
func (ix *Index) FailureGroups(now int64) []FailureGroup {
	groups := slices.Clone(ix.failureGroups)
	return slices.DeleteFunc(groups, func(grp FailureGroup) bool {
		isEmptySlot := grp.Key == 0
		return isEmptySlot || grp.expired(now)
	})
}
