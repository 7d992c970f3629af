package remote

// PeerStatus has the fields of another server's /api/v1/replication that are needed here.
type PeerStatus struct {
	Role    string `json:"role"`
	SID     int    `json:"sid"`
	Node    string `json:"node"`
	History string `json:"history"`
	Epoch   uint64 `json:"epoch"`
	LSN     uint64 `json:"lsn"`
}
