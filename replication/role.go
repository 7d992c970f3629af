package replication

import "time"

// Paths for changing a server's role, by POST.
const (
	PromotePath = "/api/v1/promote"
	FollowPath  = "/api/v1/follow"
)

// SwitchoverTimeout is the default limit for each of the two waits of a switchover.
const SwitchoverTimeout = 10 * time.Second

// RoleAnswer is the JSON response of PromotePath and FollowPath. After a promotion, LSN is that of the new epoch's
// first record. For FollowPath, it is that of the last record that the server had before the change.
type RoleAnswer struct {
	Path    string `json:"path"` // the data directory
	Role    string `json:"role"` // "master" or "slave"
	Master  string `json:"master,omitempty"`
	Changed bool   `json:"changed"`
	Epoch   uint64 `json:"epoch"`
	LSN     uint64 `json:"lsn"`
	Was     string `json:"was_slave_of,omitempty"`
	Missing uint64 `json:"missing_records"`
	Warning string `json:"warning,omitempty"`

	AbortedBatches int `json:"aborted_batches,omitempty"` // by a promotion, because they may have lost members
}
