package storage

import (
	"cmp"
	"time"

	"qserver/storage/cron"
)

// scheduleRewinder finds schedules that a clock which was ahead has left waiting for a distant time.
type scheduleRewinder struct {
	checked time.Time // zero: never
	epoch   uint64    // at that check
}

// check rewinds the schedules after a start, a promotion, or a backward step of the clock. After an error, the next call tries again.
func (r *scheduleRewinder) check(c *Session) {
	if c.s.Master() != "" {
		return
	}
	current := scheduleRewinder{checked: c.Now()}
	if epochs := c.s.Epochs(); len(epochs) > 0 {
		current.epoch = epochs[len(epochs)-1].Number
	}
	due := r.checked.IsZero() || current.epoch != r.epoch || current.checked.Before(r.checked)
	if !due || c.rewindSchedules(current.checked) == nil {
		*r = current
	}
}

func (c *Session) rewindSchedules(now time.Time) error {
	c.s.mu.Lock()
	all := c.s.ix.Schedules()
	c.s.mu.Unlock()
	count := 0
	for _, v := range all {
		spec, err := cron.ParseStored(v.Line)
		if err != nil || !spec.TooFar(timeOf(v.Next), now) { // runSchedule reports the error
			continue
		}
		rewound := *v
		rewound.Next = msOf(spec.Next(now))
		stored, err := c.replaceSchedule(v.Name, v, &rewound)
		if !stored {
			return cmp.Or(err, errMoved)
		}
		count++
	}
	if count > 0 {
		c.s.log.Warn("recurring jobs rescheduled: a clock that was ahead had set their next run", "jobs", count)
	}
	return nil
}
