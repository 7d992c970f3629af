package apitypes

import "time"

// Summary is the server's current problems and totals.
type Summary struct {
	NowMS    int64     `json:"now_ms"`
	Master   string    `json:"master,omitempty"` // the master that this read-only server replicates
	Problems []Problem `json:"problems"`
	Queues   int64     `json:"queues"`
	Ready    int64     `json:"ready"`
	Reserved int64     `json:"reserved"`
	Delayed  int64     `json:"delayed"`
	Dead     int64     `json:"dead"`
	Workers  int       `json:"workers"`
	InPerS   float64   `json:"in_per_s"`
	OutPerS  float64   `json:"out_per_s"`
	OldestMS int64     `json:"oldest_ms"` // in any queue that is not paused
	Retrying int64     `json:"retrying,omitempty"`

	FailureRate     float64 `json:"failure_rate"`               // of all queues together
	HandledFailures int64   `json:"handled_failures,omitempty"` // in the groups that /failures lists

	StoreWaits     []QueueStoreWait `json:"store_waits,omitempty"`      // of the queues with the most messages
	MoreStoreWaits int64            `json:"more_store_waits,omitempty"` // queues that StoreWaits omits
}

// Status describes the server. The fields about the store are absent until it has recovered.
type Status struct {
	Version     string      `json:"version"`
	PID         int         `json:"pid"`
	StartedAt   time.Time   `json:"started_at"`
	UptimeMS    int64       `json:"uptime_ms"`
	Ready       bool        `json:"ready"`
	Reason      string      `json:"reason,omitempty"` // why it is not ready, as /readyz has it
	Connections Connections `json:"connections"`
	Path        string      `json:"path,omitempty"`
	Messages    *Messages   `json:"messages,omitempty"`
	Log         *Log        `json:"log,omitempty"`
	Tree        *Tree       `json:"tree,omitempty"`
	Memory      *Memory     `json:"memory,omitempty"`

	Format       int    `json:"format,omitempty"`         // the active data format
	FormatHeldBy string `json:"format_held_by,omitempty"` // what prevents this server from activating a newer format

	Warnings []string `json:"warnings,omitempty"`
}

// Connections counts the server's client connections.
type Connections struct {
	Open  int64 `json:"open"` // memcached connections
	Total int64 `json:"opened_total"`
	Busy  int64 `json:"busy"` // commands being worked on, waiting gets included
	HTTP  int64 `json:"http_open"`
}

// Messages holds the totals over all queues.
type Messages struct {
	Queues   int64 `json:"queues"`
	Sessions int64 `json:"sessions"`
	Counts
	LeasesLapsedTotal int64 `json:"leases_lapsed_total"`
	HeldLimitTotal    int64 `json:"held_limit_total"` // gets refused because the connection was at its reservation limit
}

// Log describes the update log.
type Log struct {
	LSN         uint64 `json:"lsn"`        // of the last applied record
	SyncedLSN   uint64 `json:"synced_lsn"` // known to be on the disk
	Bytes       int64  `json:"bytes"`
	SyncsTotal  int64  `json:"syncs_total"`
	Checkpoints int64  `json:"checkpoints_total"`
}

// Tree describes the on-disk B+ tree.
type Tree struct {
	LSN       uint64 `json:"lsn"` // the last log record that the tree includes
	Bytes     int64  `json:"bytes"`
	UsedBytes int64  `json:"used_bytes"`
}

// Memory is the store's memory use and its limit.
type Memory struct {
	Bytes      int64 `json:"bytes"`
	LimitBytes int64 `json:"limit_bytes"`
}

// Epoch is one master's period of leadership, as listed by /api/v1/replication.
type Epoch struct {
	Number uint64 `json:"number"`
	Nonce  string `json:"nonce"` // hexadecimal
	LSN    uint64 `json:"lsn"`   // of its first record
}
