package apitypes

// Problem is a condition that needs an operator's attention. See schemas/Problem in admin/api/openapi.yaml.
type Problem struct {
	Kind         string  `json:"kind"`
	Level        string  `json:"level"` // "stop", "warn" or "note"
	Queue        string  `json:"queue,omitempty"`
	QueueEscaped string  `json:"queue_escaped,omitempty"`
	SinceMS      int64   `json:"since_ms,omitempty"`
	Ready        int64   `json:"ready,omitempty"`
	Dead         int64   `json:"dead,omitempty"`
	ExpiredEarly int64   `json:"expired_early,omitempty"`
	InPerS       float64 `json:"in_per_s,omitempty"`
	OutPerS      float64 `json:"out_per_s,omitempty"`
	MeanMS       float64 `json:"mean_ms,omitempty"`
	UsualWorkers int64   `json:"usual_workers,omitempty"`
	HeldMS       int64   `json:"held_ms,omitempty"` // age of the oldest reservation
	LastWorker   string  `json:"last_worker,omitempty"`
	Mark         *Mark   `json:"mark,omitempty"` // a mark set shortly before the problem began
	Paused       *Paused `json:"paused,omitempty"`
	Server       string  `json:"server,omitempty"`
	LagMS        int64   `json:"lag_ms,omitempty"`
	FreeBytes    int64   `json:"free_bytes,omitempty"`
	Text         string  `json:"text,omitempty"`
	More         int64   `json:"more,omitempty"` // further queues with the same problem

	FailureRate     float64 `json:"failure_rate,omitempty"`
	HandledPerS     float64 `json:"handled_per_s,omitempty"`
	Handled         int64   `json:"handled_failures_total,omitempty"`
	HandledFailures int64   `json:"handled_failures,omitempty"`

	Failures      int64  `json:"failures,omitempty"`
	Retrying      int64  `json:"retrying,omitempty"`
	Error         string `json:"error,omitempty"` // the most frequent one; needs the see permission
	Refused       int64  `json:"refused,omitempty"`
	Corrupt       int64  `json:"corrupt,omitempty"`
	LastExpiredMS int64  `json:"last_expired_ms,omitempty"`

	GroupsFull bool  `json:"groups_full,omitempty"` // the limits of message groups are why a queue is stuck
	HeldGroups int64 `json:"held_groups,omitempty"`

	UnsafeAcks int64  `json:"unsafe_acks,omitempty"`
	Client     string `json:"client,omitempty"` // that showed the last sign of unsafe acks, or sent the last of QuietRefused
	NeverAcks  bool   `json:"never_acks,omitempty"`

	Disconnected bool `json:"disconnected,omitempty"` // Server is unreachable, not merely behind

	QuietRefused int64 `json:"quiet_refused,omitempty"` // the part of Refused whose producer did not wait for the reply; Error says why

	Job      uint64 `json:"job,omitempty"`      // ID of a job that keeps failing and is retried without a delay
	Attempts int64  `json:"attempts,omitempty"` // of Job

	Cause   string `json:"cause,omitempty"` // a code that refines Kind
	Advice  string `json:"advice,omitempty"`
	Command string `json:"command,omitempty"` // fixes the problem or shows its cause; for a POSIX shell

	Class string `json:"class,omitempty"` // the job class that is failing; needs the see permission

	StoreWait *StoreWait `json:"store_wait,omitempty"` // workers that wait for a store, which may be the cause
}

// The kinds of problems of a queue. docs/alerts.md explains them.
const (
	ProblemUnreadable   = "unreadable" // also of the server, if no queue has had to stop
	ProblemNoWorker     = "no_worker"
	ProblemFailing      = "failing"
	ProblemClassFailing = "class_failing"
	ProblemStuck        = "stuck"
	ProblemUnsafeAcks   = "unsafe_acks"
	ProblemRefused      = "refused" // also of the server, if the queue is unknown
	ProblemCorrupt      = "corrupt"
	ProblemGrowing      = "growing"
	ProblemExpiredEarly = "expired_early"
	ProblemExpired      = "expired"
	ProblemOverdue      = "overdue"
	ProblemHeld         = "held"
	ProblemPaused       = "paused"
	ProblemDead         = "dead"
)

// The kinds of problems of a server.
const (
	ProblemDisk        = "disk"
	ProblemSlowDisk    = "slow_disk"
	ProblemMemory      = "memory"
	ProblemOutOfMemory = "out_of_memory"
	ProblemCorruptData = "damaged"
	ProblemConnections = "connections"
	ProblemFollower    = "follower"
	ProblemPair        = "pair"
	ProblemCertificate = "certificate"
	ProblemClock       = "clock"
	ProblemReload      = "reload"
	ProblemDiffers     = "differs"
	ProblemUnencrypted = "unencrypted"

	ProblemLeaderChanges = "leader_changes"
)

// The kinds of problems of batches. Their queue, if any, is that of the callbacks, and need not exist.
const (
	ProblemBatchMemory      = "batch_memory"
	ProblemCallbacksWaiting = "callbacks_waiting"
)

// The levels of problems.
const (
	LevelStop = "stop" // processing has stalled
	LevelWarn = "warn"
	LevelNote = "note"
)

// WorkersCheckAdvice accompanies a fault that fails plain /readyz, but lets workers continue.
const WorkersCheckAdvice = "a load balancer for workers must check /readyz?for=workers, so that they can drain the queues"

// The causes of a problem, for the kinds whose remedy depends on it.
const (
	CauseFilesRemoved = "files_removed" // ProblemDisk: the server may have the only copy of its messages
	CauseUnwritable   = "unwritable"    // ProblemDisk: the store refuses writes for another reason
	CauseSnapshot     = "snapshot"      // ProblemFollower: its leader or master cannot create a snapshot for it
	CauseFaulty       = "faulty"        // ProblemFollower: that server responds, but does not work
	CauseNoMaster     = "no_master"     // ProblemPair: the two servers follow each other
	CauseTwoMasters   = "two_masters"   // ProblemPair: both accept jobs
	CauseStranded     = "stranded"      // ProblemPair: the slave has records that its master lacks
)
