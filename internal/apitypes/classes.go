package apitypes

// ClassCount is the number of messages with one job class. Class is empty for messages that are not framework jobs.
type ClassCount struct {
	Class string `json:"class"`
	Count int64  `json:"count"`
}

// Breakdown divides messages by job class, the most frequent first.
type Breakdown struct {
	Classes        []ClassCount `json:"classes,omitempty"`
	ClassesPartial bool         `json:"classes_partial,omitempty"` // not all messages were read, or not all classes are listed
}

// Backlog is the result of a bounded scan of a queue's messages in one state.
type Backlog struct {
	Breakdown
	Scanned int64 `json:"scanned"`
	Total   int64 `json:"total"`
}

// ClassFigures summarizes the attempts that ended in a period. Run times are those of the successful attempts, or 0 without any.
type ClassFigures struct {
	Succeeded  int64   `json:"succeeded"`
	Failed     int64   `json:"failed"`
	Skipped    int64   `json:"skipped,omitempty"` // jobs that their framework dropped; they are not attempts
	WaitMeanMS float64 `json:"wait_mean_ms"`
	RunMeanMS  float64 `json:"run_mean_ms"`
	RunP95MS   float64 `json:"run_p95_ms"`
}

// Class holds the statistics of one job class in one queue, since ClassList.SinceMS.
type Class struct {
	Queue        string `json:"queue"`
	QueueEscaped string `json:"queue_escaped"`
	Class        string `json:"class"`
	Other        bool   `json:"other,omitempty"` // the row sums up the queue's classes beyond the limit; Class is empty
	ClassFigures
	FailingSinceMS int64 `json:"failing_since_ms,omitempty"`

	Before *ClassFigures `json:"before,omitempty"` // the periods before and after ClassList.Mark
	After  *ClassFigures `json:"after,omitempty"`

	Series []ClassPoint `json:"series,omitempty"` // only if one class is requested; the oldest first
}

// ClassPoint summarizes the attempts of an interval that ends at AtMS.
type ClassPoint struct {
	AtMS      int64   `json:"at_ms"`
	Succeeded int64   `json:"succeeded"`
	Failed    int64   `json:"failed"`
	RunMeanMS float64 `json:"run_mean_ms"`
}

// ClassList holds the fields that accompany each page of classes.
type ClassList struct {
	SinceMS int64 `json:"since_ms"`       // when this server began to count
	Mark    *Mark `json:"mark,omitempty"` // the last deploy since then
}
