package queue

import "qserver/storage/settings"

// maxQueuesPerScan is the maximum number of queues that one call of ProposeForget or OldDead examines.
const maxQueuesPerScan = 5000

// ProposeForget returns up to limit Ops that clean up. They delete empty queues that have not been used since cutoff,
// in Unix ms. They also delete settings whose only content is a pause that had expired by then.
//
// A queue is kept if it is paused, or has waiters, resting groups or other settings. Each call continues where the last
// one stopped.
func (ix *Index) ProposeForget(cutoff int64, limit int) []Op {
	// Begin with the settings for prefixes of queue names, and leave at least half of the limit to the queues.
	var ops []Op
	for _, prefix := range ix.obsoletePrefixScopes(cutoff, limit/2) {
		op := ix.proposeDeleteSettings(prefix)
		ops = append(ops, op)
	}

	scanned := 0
	resumeAfter := "" // stays empty if the scan passes the last queue
	ix.Queues(ix.catalog.forgetFrom, func(q *Queue) (more bool) {
		q.lastUsed = min(q.lastUsed, ix.now) // the clock may have been ahead
		if op, ok := ix.proposeForgetQueue(q, cutoff); ok {
			ops = append(ops, op)
		}

		scanned++
		if scanned >= maxQueuesPerScan || len(ops) >= limit {
			resumeAfter = q.Name
			return false
		}
		return true
	})

	ix.catalog.forgetFrom = resumeAfter
	return ops
}

// proposeDeleteSettings returns the Op that deletes all settings of scope.
func (ix *Index) proposeDeleteSettings(scope settings.Scope) Op {
	return ix.ProposeSettings(scope, settings.Values{})
}

// proposeForgetQueue returns the record that deletes q, if q is empty and has not been used since cutoffMS. If its only
// setting is an expired pause, the record deletes that instead, and a later call deletes q. ok is false if q must stay.
func (ix *Index) proposeForgetQueue(q *Queue, cutoffMS int64) (op Op, ok bool) {
	isEmpty := q.stagedLive == 0 && q.totals.Live == 0 && q.totals.Dead == 0
	inUse := q.unappliedOps != 0 || q.HasWaiters() || q.lastUsed > cutoffMS || q.groups.restingCount() > 0
	if !isEmpty || inUse {
		return Op{}, false
	}
	if ix.catalog.byName[q.Name] != q { // it is already being deleted
		return Op{}, false
	}

	scope := settings.Scope{Name: q.Name}
	ownSettings := ix.rules.ownSettings(scope)
	if ix.onlyEndedPause(&ownSettings, cutoffMS) {
		return ix.proposeDeleteSettings(scope), true
	}

	// Besides a configured or paused queue, keep one whose number would soon go to a new queue. Some nodes may still be
	// deleting old rows under that number.
	hasSettings := ownSettings.Has != 0
	if hasSettings || ix.rules.isPaused(q, ix.now) || ix.catalog.reusesSoon(q.Num) {
		return Op{}, false
	}

	ix.catalog.dropName(q) // an enqueue from here on makes another queue
	return Op{Kind: KindForget, Queue: q.Num}, true
}

// obsoletePrefixScopes returns up to limit queue name prefixes whose settings can be deleted. Those are settings that
// contain nothing but a pause which ended at or before cutoffMS, a Unix time.
//
// Each call examines a limited number of prefixes, and continues where the last one stopped.
func (ix *Index) obsoletePrefixScopes(cutoffMS int64, limit int) (found []settings.Scope) {
	rules := ix.rules
	if rules == nil {
		return nil
	}

	scanned := 0
	resumeAt := "" // stays empty if the scan passes the last prefix, so that the next one starts over
	entriesOf(rules.byPrefix).Ascend(rules.cleanupCursor, func(prefix string, config *prefixConfig) (more bool) {
		if scanned == maxQueuesPerScan || len(found) == limit {
			resumeAt = prefix
			return false
		}

		scanned++
		if ix.onlyEndedPause(&config.explicitSettings, cutoffMS) {
			found = append(found, settings.Scope{Name: prefix, Prefix: true})
		}
		return true
	})

	rules.cleanupCursor = resumeAt
	return found
}

// onlyEndedPause reports whether values contains nothing but a pause that ended at or before cutoffMS, a Unix time.
func (ix *Index) onlyEndedPause(values *settings.Values, cutoffMS int64) bool {
	if ix.expirySuspended { // the pause applies again if the clock is corrected
		return false
	}

	onlyPause := values.Has == settings.HasPause
	hasEnded := values.Pause.Until != 0 && values.Pause.Until <= cutoffMS // 0 means that it never ends
	return onlyPause && hasEnded
}
