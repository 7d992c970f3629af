package replica

// Once the log no longer reaches back to a slave's position, checksums cannot distinguish a slave that merely lags
// from one whose master was restored from old data and has written different records since. A running master
// therefore remembers the highest LSN that it may have sent to each slave.

// Sent returns the highest LSN that the named slave can have received from this server. If the slave has a higher one,
// this server may have been restored from an old copy.
func (r *Retention) Sent(name string) uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()

	// A slave with an unknown name may have been renamed, or may follow another slave. Assume that it has whatever any
	// slave has received.
	lsn, known := r.sent[name]
	connected := r.connections[name] > 0
	mayReceiveIndirectly := !known && len(r.connections) > 0

	switch {
	case connected || mayReceiveIndirectly:
		return r.log.Written().LSN
	case known:
		return lsn
	}
	return r.maxSentLSN
}

// BeginSending notes that the named slave may receive any record until end is called.
func (r *Retention) BeginSending(name string) (end func()) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.connections[name]++ // its previous connection may still be closing

	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()

		r.connections[name]--
		if r.connections[name] == 0 {
			delete(r.connections, name)
		}

		// The connection may have sent anything written so far, so the log's end is the upper bound.
		r.maxSentLSN = r.log.Written().LSN
		r.sent[name] = r.maxSentLSN
	}
}

// LimitSent notes that the named slave's records after lsn are not from this server.
func (r *Retention) LimitSent(name string, lsn uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.sent[name] = lsn
}
