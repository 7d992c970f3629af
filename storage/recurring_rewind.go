package storage

import (
	"time"

	"qserver/internal/wallclock"
	"qserver/storage/cron"
	"qserver/storage/queue"
)

// recurringJobRewinder corrects recurring jobs whose next run is far in the future because it was planned while the
// clock was ahead. Only recurringJobLoop uses it, so it has no lock.
type recurringJobRewinder struct {
	checked time.Time // zero: never
	epoch   uint64    // at that check
}

// check handles recurring jobs that would run late after the clock was set back: see rewindRecurringJobs. It also acts
// after a start or a promotion, because the runs may have been planned by a clock that was ahead. After an error, the
// next call tries again.
func (r *recurringJobRewinder) check(sess *Session) {
	isSlave := sess.store.Master() != ""
	if isSlave || !sess.store.wall.Trusted() {
		return
	}

	current := recurringJobRewinder{checked: sess.Now()}
	if epochs := sess.store.Epochs(); len(epochs) > 0 {
		current.epoch = epochs[len(epochs)-1].Number
	}

	firstCheck := r.checked.IsZero()
	promoted := current.epoch != r.epoch
	clockWentBack := current.checked.Before(r.checked)
	if firstCheck || promoted || clockWentBack {
		if err := sess.rewindRecurringJobs(current.checked); err != nil {
			return
		}
	}
	*r = current // what the next call compares with
}

// rewindRecurringJobs handles the recurring jobs whose next run was planned before the clock was set back, and would
// therefore come late. The caller must commit.
//
// Planning a job again from now may repeat runs. Spec.TooFar decides whether that risk is worth taking. Any other
// late job keeps its planned time, and gets a warning in the log.
func (sess *Session) rewindRecurringJobs(now time.Time) error {
	sess.store.indexMu.Lock()
	all := sess.store.ix.RecurringJobs()
	sess.store.indexMu.Unlock()

	var leftLate []*queue.RecurringJob
	for _, recurring := range all {
		spec, err := cron.ParseStored(recurring.Line)
		if err != nil { // runRecurringJob reports it
			continue
		}

		planned := timeFromUnixMilli(recurring.Next)
		if !plannedBeforeClockSetBack(spec, planned, now) {
			continue
		}

		if !spec.TooFar(planned, now) {
			leftLate = append(leftLate, recurring)
			continue
		}

		if err := sess.rewindRecurringJobTo(recurring, spec.Next(now)); err != nil {
			return err
		}
	}

	// Warn last: after an error above, the caller tries again, which would repeat the warnings.
	for _, recurring := range leftLate {
		sess.store.log.Warn("recurring job waits because the clock was set back: if the clock is right now, pause and resume the job to run it sooner",
			"schedule", recurring.Name, "next", timeFromUnixMilli(recurring.Next))
	}
	return nil
}

// plannedBeforeClockSetBack reports whether planned is later than any run that a node with a good clock could have
// planned.
func plannedBeforeClockSetBack(spec cron.Spec, planned, now time.Time) bool {
	latest := spec.Next(now.Add(2 * wallclock.Tolerance)) // that node's clock and ours may each be off
	return !latest.IsZero() && planned.After(latest)
}

// rewindRecurringJobTo moves the next run of a recurring job back to next, and warns about it.
func (sess *Session) rewindRecurringJobTo(recurring *queue.RecurringJob, next time.Time) error {
	planned := timeFromUnixMilli(recurring.Next)
	rewound := *recurring
	rewound.Next = unixMilliOrZero(next)

	stored, err := sess.replaceRecurringJob(recurring.Name, recurring, &rewound)
	if err != nil {
		return err
	}
	if !stored {
		return errRecurringJobChanged
	}

	sess.store.log.Warn("recurring job rescheduled because the clock was set back: runs may repeat",
		"schedule", recurring.Name, "planned", planned, "next", timeFromUnixMilli(rewound.Next))
	return nil
}
