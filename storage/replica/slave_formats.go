package replica

import (
	"maps"
	"time"

	"qserver/storage/queue"
)

// A slave of an older version cannot read every record format. This file tracks what each slave accepts, so that
// the master writes no record that one of them cannot read.

// readerTimeout is how long a disconnected slave still holds back the record format.
const readerTimeout = time.Hour

// Reads records the newest record format that the named slave can read.
func (r *Retention) Reads(name string, format int) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.formatLocked(name) != format {
		r.changed = true
	}
	r.formats[name] = format
	r.lastHeard[name] = time.Now()
}

// formatLocked returns the newest format that the named slave reads. A slave that has not reported one is assumed
// to run this version. The caller must hold r.mu.
func (r *Retention) formatLocked(name string) int {
	if format, known := r.formats[name]; known {
		return format
	}
	return queue.NewestFormat
}

// NoteMaster records the name of this server's master. If that server was a slave of this one before a switchover, it
// is forgotten as a slave. The log is then no longer retained for it, and the two do not wait for each other to upgrade
// the record format.
func (r *Retention) NoteMaster(name string) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.master = name
	if r.slaves[name] != nil {
		delete(r.slaves, name)
		r.changed = true
	}
}

// UnnamedMaster is the name of a former master whose server ID is unknown.
const UnnamedMaster = "0"

// ExpectMaster prepares a newly promoted server for its former master to return as a slave. That server and its other
// slaves may run an older release, so this delays upgrades of the record format.
func (r *Retention) ExpectMaster() {
	r.mu.Lock()
	defer r.mu.Unlock()

	name := r.master
	if name == "" {
		name = UnnamedMaster
	}
	r.master = ""

	r.formats[name] = queue.BaseFormat // the oldest format that a slave may have
	r.lastHeard[name] = time.Now()
}

// eachOutdatedSlaveLocked yields the slaves that do not accept the newest format, each with the one that it accepts. A
// disconnected one counts until this server has run for readerTimeout without hearing from it. The caller must hold
// r.mu.
func (r *Retention) eachOutdatedSlaveLocked(yield func(name string, format int) bool) {
	for name, format := range r.formats {
		if format >= queue.NewestFormat || name == r.master {
			continue
		}

		heardRecently := time.Since(r.lastHeard[name]) < readerTimeout
		if heardRecently && !yield(name, format) {
			return
		}
	}
}

// OutdatedFormats returns the slaves that do not accept the newest format, by name, each with the one that it accepts.
func (r *Retention) OutdatedFormats() map[string]int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Collect(r.eachOutdatedSlaveLocked)
}

// CommonFormat returns the newest record format that all slaves accept.
func (r *Retention) CommonFormat() int {
	r.mu.Lock()
	defer r.mu.Unlock()

	common := queue.NewestFormat
	for _, format := range r.eachOutdatedSlaveLocked {
		common = min(common, format)
	}
	return common
}
