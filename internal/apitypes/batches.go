package apitypes

// BatchStatus is the state and the counts of a batch. Total is the sum of the four counts that follow it.
type BatchStatus struct {
	Batch     string `json:"batch"` // its reference, QUEUE:NAME
	ID        uint64 `json:"id"`
	State     string `json:"state"`
	Canceled  bool   `json:"canceled,omitempty"`
	Total     int64  `json:"total"`
	Pending   int64  `json:"pending"`
	Done      int64  `json:"done"`
	Dead      int64  `json:"dead"`
	Removed   int64  `json:"removed"`
	Succeeded bool   `json:"succeeded"`
	OpenedMS  int64  `json:"opened_ms"`
}

// Batch is an unfinished batch, with what it waits for.
type Batch struct {
	BatchStatus
	Name         string `json:"name"`
	Queue        string `json:"queue"` // of the callback
	QueueEscaped string `json:"queue_escaped"`
	AgeMS        int64  `json:"age_ms"`

	AbortsInMS int64            `json:"aborts_in_ms,omitempty"` // while it is open
	PendingIn  []PendingMembers `json:"pending_in,omitempty"`   // may omit queues, and so add up to less than Pending
	Stopping   int64            `json:"stopping,omitempty"`     // pending members that are canceled, but still run
	Refusal    string           `json:"refusal,omitempty"`      // why canceled members stay, or the callback waits

	Callback *Callback `json:"callback,omitempty"` // on request, if the user may see it
}

// BatchCancellation is the response to the cancellation of a batch.
type BatchCancellation struct {
	ID      uint64 `json:"id"`
	Pending int64  `json:"pending"` // the members that had not ended
}

// PendingMembers counts the ready, delayed and reserved members of a batch in one queue.
type PendingMembers struct {
	Queue        string `json:"queue"`
	QueueEscaped string `json:"queue_escaped"`
	Count        int64  `json:"count"`
}

// Callback is the job that a batch enqueues when it finishes.
type Callback struct {
	Base64 []byte `json:"body_base64"`
	Flags  uint32 `json:"flags"`
}
