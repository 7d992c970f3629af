package cluster

import (
	"time"

	"qserver/storage"
)

// lostJobsWindow is how long a node reports its last lost job, as the API does for the leader's own.
const lostJobsWindow = 5 * time.Minute

// LostJobs describes the enqueues with noreply that a node has refused without naming a queue, above all for lack of a
// login. A follower refuses those itself, but the dashboard shows only what the leader knows.
type LostJobs struct {
	Count  int64  `json:"count"`
	Client string `json:"client"` // that sent the last one
	Reason string `json:"reason"` // of the last one
}

// recentLostJobs returns the store's lost jobs, or the zero value if the last is older than lostJobsWindow.
func recentLostJobs(store *storage.Store) LostJobs {
	for _, refusals := range store.QuietRefusalsWithoutQueue() {
		if refusals.Queue == "" && store.Now().Sub(refusals.Last) < lostJobsWindow {
			return LostJobs{Count: refusals.Count, Client: refusals.Client, Reason: refusals.Reason}
		}
	}
	return LostJobs{}
}
