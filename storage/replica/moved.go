package replica

import (
	"maps"
	"slices"
)

// Connected returns the sorted names of the slaves that are receiving records or a snapshot.
func (r *Retention) Connected() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Sorted(maps.Keys(r.connections))
}

// ForgetMoved stops keeping the log for disconnected slaves that now follow another server. That server is now
// responsible for them: it keeps their log, uses a record format that they can read, and reports them if they
// disappear.
//
// elsewhere returns the names of the slaves that are connected to other servers. It may block, and is called only if a
// slave is disconnected.
func (r *Retention) ForgetMoved(elsewhere func() []string) {
	connected := r.Connected()
	isConnected := func(slave Retained) bool { return slices.Contains(connected, slave.Name) }
	absent := slices.DeleteFunc(r.Slaves(), isConnected)
	if len(absent) == 0 {
		return
	}

	moved := elsewhere()
	for _, slave := range absent {
		if slices.Contains(moved, slave.Name) && r.forget(slave) {
			r.logger.Info("slave follows another server: its update log is no longer retained here", "slave", slave.Name)
		}
	}
}

// ForgetAll removes all disconnected slaves, as when they belong to the directory that this one was copied from. The
// change is saved at once, so ForgetAll may block on the disk.
func (r *Retention) ForgetAll() {
	for _, slave := range r.Slaves() {
		r.forget(slave)
	}

	if err := r.Save(); err != nil {
		r.logger.Warn("cannot write the file of known slaves; will retry", "err", err)
	}
}

// forget removes a slave that has moved to another master, and reports whether it did. slave is an earlier copy of its
// entry. A slave that has reconnected here since then is kept, or both masters might forget it.
func (r *Retention) forget(slave Retained) bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	current := r.slaves[slave.Name]
	if current == nil {
		return false
	}

	hasReconnected := *current != slave || r.connections[slave.Name] > 0
	if hasReconnected {
		return false
	}

	delete(r.slaves, slave.Name)
	delete(r.formats, slave.Name)
	delete(r.lastHeard, slave.Name)
	r.changed = true
	return true
}
