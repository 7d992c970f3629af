// Package attempts keeps statistics of finished deliveries by job class, and passes each delivery to the job log.
//
// Start reading at [Recorder]. Each reservation carries a [Note]. When the delivery ends, the Recorder completes an
// [Ended] from that Note, counts it in [Classes], and adds it to the [Log].
package attempts

import (
	"time"

	"qserver/internal/apitypes"
)

// Ended is a delivery that has ended or, if Attempt is 0, another event in the life of a job.
type Ended struct {
	Time      int64 // Unix ms
	Queue     string
	ID        uint64 // of the message; 0: a duplicate, or the purge of a queue
	Attempt   uint32
	Class     string // "": a plain body, or unknown
	Outcome   string // one of apitypes' outcomes
	Error     []byte // valid only until Log.Add returns
	Wait, Run time.Duration
	Worker    string
	Trace     string

	Body   []byte // read-only, up to jobinfo.MaxInput bytes; cap(Body) is the memory that it keeps alive
	NoBody bool   // the body was not kept or not read
}

// ackedEarly is the reason with which a worker reports a skip if it acks a job before that has a result.
const ackedEarly = "acked_early"

// dropped reports whether the job's framework skipped it. A job that was acked early does run, with an unknown outcome.
func (e *Ended) dropped() bool {
	return e.Outcome == apitypes.OutcomeSkipped && string(e.Error) != ackedEarly
}

// Log receives each Ended under the store's lock, so it must neither block nor keep the pointer.
type Log interface{ Add(*Ended) }
