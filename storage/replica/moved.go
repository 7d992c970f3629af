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

// ForgetMoved forgets the disconnected slaves that now follow another server. That server retains the log for them,
// holds back the format, and reports them if they disappear.
//
// elsewhere returns the names of the slaves that are connected to other servers. It may block, and is called only if a
// slave is disconnected.
func (r *Retention) ForgetMoved(elsewhere func() []string) {
	connected := r.Connected()
	absent := slices.DeleteFunc(r.Slaves(), func(s Retained) bool { return slices.Contains(connected, s.Name) })
	if len(absent) == 0 {
		return
	}

	moved := elsewhere()
	for _, s := range absent {
		if slices.Contains(moved, s.Name) && r.forget(s) {
			r.logger.Info("slave follows another server: its update log is no longer retained here", "slave", s.Name)
		}
	}
}

// forget removes a slave that has moved to another master, and reports whether it did. s is an earlier copy of its
// entry. A slave that has reconnected here since then is kept, or both masters might forget it.
func (r *Retention) forget(s Retained) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	current := r.slaves[s.Name]
	if current == nil {
		return false
	}
	hasReconnected := *current != s || r.connections[s.Name] > 0
	if hasReconnected {
		return false
	}

	delete(r.slaves, s.Name)
	delete(r.formats, s.Name)
	delete(r.lastHeard, s.Name)
	r.changed = true
	return true
}
