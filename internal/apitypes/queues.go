package apitypes

import (
	"encoding/json"
	"time"
)

// Queue is one queue. See schemas/Queue in the OpenAPI spec. Ages are in milliseconds, and sizes count only bodies.
type Queue struct {
	Name        string `json:"name"`
	NameEscaped string `json:"name_escaped"`
	Counts
	OldestMS         int64   `json:"oldest_ms"`
	OldestReservedMS int64   `json:"oldest_reserved_ms"`
	LastTakenMS      int64   `json:"last_taken_ms"`
	ConsumersWaiting int64   `json:"consumers_waiting"`
	ConsumersWorking int64   `json:"consumers_working"`
	UsualWorkers     int64   `json:"usual_workers"`
	InPerS           float64 `json:"in_per_s"`
	OutPerS          float64 `json:"out_per_s"`
	HandledPerS      float64 `json:"handled_per_s,omitempty"`
	HandledFailures  int64   `json:"handled_failures,omitempty"` // as /failures lists them, with retries in place
	FailureRate      float64 `json:"failure_rate"`
	MeanMS           float64 `json:"mean_ms"`
	Hour             []int64 `json:"hour,omitempty"`
	Delivered        int64   `json:"delivered_total"`
	Redelivered      int64   `json:"redelivered_total"`
	Failed           int64   `json:"failed_total"`
	Lapsed           int64   `json:"lapsed_total"`
	Disconnected     int64   `json:"disconnected_total"`
	Died             int64   `json:"died_total"`
	ExpiredEarly     int64   `json:"expired_early_total,omitempty"`
	Retrying         int64   `json:"retrying,omitempty"`
	RetryingPartial  bool    `json:"retrying_partial,omitempty"` // Retrying is a lower bound
	GroupsFull       bool    `json:"groups_full,omitempty"`      // all ready messages are blocked by their group limits
	HeldGroups       int64   `json:"held_groups,omitempty"`
	RestingGroups    int64   `json:"resting_groups,omitempty"`
	Paused           *Paused `json:"paused,omitempty"`
	Problem          string  `json:"problem,omitempty"` // the kind of a Problem
	ProblemSinceMS   int64   `json:"problem_since_ms,omitempty"`
	ProblemText      string  `json:"problem_text,omitempty"`

	// These are set, as in a Problem, while a job keeps failing and is retried without a delay.
	ProblemJob      uint64 `json:"problem_job,omitempty"`
	ProblemAttempts int64  `json:"problem_attempts,omitempty"`
	ProblemAdvice   string `json:"problem_advice,omitempty"`
	ProblemCommand  string `json:"problem_command,omitempty"`

	StoreWait *StoreWait `json:"store_wait,omitempty"` // set whether or not the queue has a problem
}

// Counts are the counters of one queue, or their sums over all queues. FailedAttemptsTotal and the fields after it
// count since the server started. The other totals count since the queue was created.
type Counts struct {
	Items    int64 `json:"items"` // live messages: ready + delayed + reserved
	Ready    int64 `json:"ready"`
	Delayed  int64 `json:"delayed"`
	Reserved int64 `json:"reserved"`
	Dead     int64 `json:"dead"`
	Bytes    int64 `json:"bytes"`  // of live messages' bodies
	AgeMS    int64 `json:"age_ms"` // of the oldest message that could be delivered; 0 if there is none
	Waiters  int64 `json:"waiters"`

	EnqueuedTotal int64 `json:"enqueued_total"`
	AckedTotal    int64 `json:"acked_total"`
	PurgedTotal   int64 `json:"purged_total"`
	ExpiredTotal  int64 `json:"expired_total"`

	HandledFailuresTotal int64 `json:"handled_failures_total"` // the part of AckedTotal that reported a failure

	FailedAttemptsTotal int64 `json:"failed_attempts_total"` // handled failures included
	ReturnedTotal       int64 `json:"returned_total"`        // deliveries that ended without an ack
	GetsTotal           int64 `json:"gets_total"`
	GetMissesTotal      int64 `json:"get_misses_total"`
}

// Setting is a setting's value, as PATCH accepts it, and where it comes from.
type Setting struct {
	Value json.RawMessage `json:"value"`
	From  string          `json:"from"`
	Text  string          `json:"text,omitempty"` // a rate with its unit, if that is easier to read than Value
}

// OwnSettings holds the settings made directly on one queue or pattern, without inherited ones.
type OwnSettings struct {
	Name        string                     `json:"name"` // a pattern's name includes its *
	NameEscaped string                     `json:"name_escaped"`
	Pattern     bool                       `json:"pattern"`
	Settings    map[string]json.RawMessage `json:"settings"`
	Paused      *Paused                    `json:"paused,omitempty"`
}

// Paused describes which operations are paused on a queue, and why.
type Paused struct {
	What   string    `json:"what"` // "enqueue", "reserve" or "both"
	Reason string    `json:"reason,omitempty"`
	By     string    `json:"by,omitempty"`
	Since  time.Time `json:"since"`
	Until  time.Time `json:"until,omitzero"` // zero means until the queue is resumed

	Pattern string `json:"pattern,omitempty"` // the paused pattern; set for a single queue, in PausedPatterns and in problems
}

// PauseRequest is the body of a pause. Until is a time, or how long from now: 2030-01-02T03:04:05Z or 30m.
type PauseRequest struct {
	What   string `json:"what"`
	Reason string `json:"reason"`
	By     string `json:"by"`
	Until  string `json:"until"`
}
