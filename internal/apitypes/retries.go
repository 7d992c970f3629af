package apitypes

import "time"

// Retrying selects, in place of a state, the delayed messages that have a failed attempt or were given back.
const Retrying = "retrying"

// RetryGroup counts the messages of a queue that wait for another attempt after the same error.
type RetryGroup struct {
	Queue        string    `json:"queue"`
	QueueEscaped string    `json:"queue_escaped"`
	Error        string    `json:"error"`
	Count        int64     `json:"count"`
	Partial      bool      `json:"partial,omitempty"` // Count is a lower bound
	Attempt      int64     `json:"attempt"`           // the highest number of an upcoming attempt
	NextDue      time.Time `json:"next_due"`
	Sample       uint64    `json:"sample"`          // id of the message that is due next
	Class        string    `json:"class,omitempty"` // the most frequent job class
	Breakdown
}
