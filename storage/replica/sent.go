package replica

import "math"

// Once the log no longer goes back to a slave's position, checksums cannot tell a slave that is behind from one whose master has returned on
// an old copy and written other records. A master therefore remembers how far each slave can have got through it, even a lost one. That
// takes a second kind of line in the file of Retention, which older versions skip.
const sentLine = "%s\tsent\t%d\n"

// wholeLog is the bound of a connected slave. After a crash, it becomes the LSN at which the server starts.
const wholeLog uint64 = math.MaxUint64

// Sent returns an upper bound of the LSNs that the named slave has received from this server; 0 if it is unknown here.
func (r *Retention) Sent(name string) uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.sent[name]
}

// BeginSending notes that the named slave may receive any record until end is called.
func (r *Retention) BeginSending(name string) (end func()) {
	r.mu.Lock()
	r.sending[name]++ // its previous connection may still be closing
	r.sent[name], r.changed = wholeLog, true
	r.mu.Unlock()
	r.saveOrWarn()
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.sending[name]--
		r.limitSentLocked(name, r.log.Written().LSN)
	}
}

// LimitSent notes that the named slave's records after lsn are not from this server.
func (r *Retention) LimitSent(name string, lsn uint64) {
	r.mu.Lock()
	r.limitSentLocked(name, lsn)
	r.mu.Unlock()
	r.saveOrWarn()
}

func (r *Retention) limitSentLocked(name string, lsn uint64) {
	if r.sending[name] == 0 && lsn < r.sent[name] {
		r.sent[name], r.changed = lsn, true
	}
}
