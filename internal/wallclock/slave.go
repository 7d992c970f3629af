package wallclock

import "time"

// masterTime is what a slave knows of its master's time. It errs on the early side, by the time that the news took to
// arrive.
//
// A slave cannot undo making a delayed message ready, or deleting a dedup ID. Clock.Read therefore returns the earlier
// of the two servers' times, so that neither clock alone ends a delay. Clock.ExpiredUpTo returns the master's, so that
// dedup IDs do not pile up on a slave whose clock is behind.
type masterTime struct {
	anchor
	source source
}

// source is where a masterTime comes from. It is never replaced by one from a lower source.
type source int

const (
	unknown source = iota
	fromRecord
	fromHeartbeat
)

// Follow makes c the clock of a slave, until TrustSystem. It is not trusted before it has learned the master's time.
func (c *Clock) Follow() { c.master.Store(new(masterTime)) }

// NoteHeartbeat tells a slave's clock the time at which its master sent a heartbeat. Other clocks ignore it.
func (c *Clock) NoteHeartbeat(sent time.Time) { c.noteMaster(sent, fromHeartbeat) }

// NoteRecord tells a slave's clock the time at which its master wrote a record. Other clocks ignore it. Records stand
// in until the first heartbeat, which a busy master may not send for long.
func (c *Clock) NoteRecord(written time.Time) { c.noteMaster(written, fromRecord) }

// noteMaster records that the master's clock shows now, unless c already knows that time from a better source.
func (c *Clock) noteMaster(now time.Time, from source) {
	for {
		old := c.master.Load()
		if old == nil {
			return // not a slave
		}
		if old.source > from {
			return
		}

		updated := &masterTime{
			wall:   now.Round(0),
			at:     time.Now(),
			source: from,
		}
		if c.master.CompareAndSwap(old, updated) {
			return
		}
	}
}

// read returns the time that a slave should use: its own systemTime, or the master's time if the slave is ahead by
// Tolerance or more. Only a clock that is ahead is corrected, because it would end delays early. trusted is false until
// the master's time is known. monotonicNow, from time.Now, tells how far that has advanced since it was received.
func (m *masterTime) read(systemTime, monotonicNow time.Time) (now time.Time, trusted bool) {
	if m.source == unknown {
		return systemTime, false
	}

	master := m.advancedTo(monotonicNow)
	if systemTime.Sub(master) >= Tolerance {
		return master, true
	}
	return systemTime, true
}
