package apitypes

import "time"

// MessageGroups is the list of a queue's busiest message groups.
type MessageGroups struct {
	Groups   []MessageGroup `json:"groups"`
	Complete bool           `json:"complete"` // there are no others
}

// MessageGroup is one message group. See schemas/MessageGroup in the OpenAPI spec.
type MessageGroup struct {
	Group      string `json:"group"`
	GroupLimit string `json:"group_limit"`
	Ready      int64  `json:"ready"`
	Partial    bool   `json:"partial,omitempty"` // Ready is a lower bound
	Reserved   int64  `json:"reserved"`
	Full       bool   `json:"full,omitempty"`
	Resting    bool   `json:"resting,omitempty"`
	HeldBy     *Hold  `json:"held_by,omitempty"`
}

// Hold is the retry that an ordered group waits for.
type Hold struct {
	ID         uint64    `json:"id"`
	Deliveries uint32    `json:"deliveries"`
	Due        time.Time `json:"due"`
	Error      string    `json:"error,omitempty"`
}

// KeyedJob is the newest live message with a job key.
type KeyedJob struct {
	ID         uint64    `json:"id"`
	State      string    `json:"state"`
	Deliveries uint32    `json:"deliveries"`
	Due        time.Time `json:"due,omitzero"`
}

// Canceled is the response to the cancellation of a job.
type Canceled struct {
	Canceled int  `json:"canceled"`
	Running  bool `json:"running,omitempty"` // the request covered running jobs
}
