package cluster

import (
	"cmp"
	"slices"
)

// PendingRestart is a member whose configuration file has settings that it does not use yet. That must not make it
// unhealthy, because a rolling restart waits for health.
type PendingRestart struct {
	Address  string   `json:"address"`
	Settings []string `json:"settings"` // the names of the flags
}

// addPendingRestarts lists the reachable members that await a restart, sorted by address. peers has the members'
// responses, in the same order.
func (s *Status) addPendingRestarts(peers []Peer) {
	for i, member := range s.Members {
		if settings := peers[i].Info.PendingSettings; member.Reachable && len(settings) > 0 {
			s.PendingRestarts = append(s.PendingRestarts, PendingRestart{Address: member.Address, Settings: settings})
		}
	}

	slices.SortFunc(s.PendingRestarts, func(a, b PendingRestart) int { return cmp.Compare(a.Address, b.Address) })
}
