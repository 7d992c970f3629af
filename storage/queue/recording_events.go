package queue

import (
	"strconv"

	"qserver/internal/apitypes"
	"qserver/jobs/attempts"
	"qserver/storage/settings"
)

// Besides attempts, the job log has events: a job arrives in a queue, or leaves it without a worker's reply. They are
// taken from the records that this server has proposed, once those are written.
//
// Only an arrival has the body, which is often just on disk by the end. A search finds the arrival, and the message's
// ID leads to the rest. Deleting a job thus never copies its arguments to the log.

// Fate tells the job log why a record takes a message out of its queue, where the record's kind and Reason do not.
type Fate uint8

// The values of Op.Fate. Zero leaves it to the kind and the Reason.
const (
	FateCanceled Fate = iota + 1
	FateBatchCanceled
	FateReplaced
	FateBuried // by an operator or an import
	FatePurged // the queue was not empty
)

// event is what an entry of the job log says about a job.
type event struct{ outcome, reason string }

var fateEvents = [...]event{
	FateCanceled:      {outcome: apitypes.OutcomeCanceled},
	FateBatchCanceled: {apitypes.OutcomeCanceled, apitypes.ReasonBatch},
	FateBuried:        {outcome: apitypes.OutcomeBuried},
	FatePurged:        {outcome: apitypes.OutcomePurged},
}

// recordEvents adds the events of op, a record of q that this server has proposed, to the job log, which must be on.
func (ix *Index) recordEvents(q *Queue, op *Op) {
	if op.Msg != nil && op.Msg.isPlaceholder() {
		return
	}

	if departure := op.departure(); departure.outcome != "" {
		entry := attempts.Ended{Queue: ix.NameOf(op.Source()), Outcome: departure.outcome, Error: []byte(departure.reason)}
		if op.Kind != KindPurge { // one entry stands for all of its messages
			entry.ID = op.ID
		}
		ix.recordEvent(&entry)
	}

	if body, arrives := op.arrival(); arrives {
		trace, _ := op.Msg.Told()
		ix.recordEvent(&attempts.Ended{
			Queue: q.Name, ID: op.ID, Outcome: apitypes.OutcomeEnqueued, Trace: string(trace), Body: body, NoBody: body == nil,
			Error: op.namingCounterpart(apitypes.ReasonReplaces),
		})
	}
}

// namingCounterpart returns the reason that consists of prefix and op.Counterpart, or nil if there is no counterpart.
func (op *Op) namingCounterpart(prefix string) []byte {
	if op.Counterpart == 0 {
		return nil
	}
	return strconv.AppendUint([]byte(prefix), op.Counterpart, 10)
}

// departure returns the event with which op ends a job or takes it from its queue, or the zero value if there is none,
// or if it is the outcome of an attempt.
func (op *Op) departure() event {
	switch {
	case op.Fate == FateReplaced:
		return event{apitypes.OutcomeReplaced, string(op.namingCounterpart(apitypes.ReasonReplacedBy))}
	case op.Fate != 0:
		return fateEvents[op.Fate]
	case op.buriesExpired():
		return event{apitypes.OutcomeExpired, apitypes.ReasonKept}
	case op.Kind == KindRemove && op.Reason == Expired:
		return event{outcome: apitypes.OutcomeExpired}
	case op.Kind == KindDiscard && op.Reason == Expired:
		return event{apitypes.OutcomeDeleted, apitypes.ReasonRetention}
	case op.Kind == KindDiscard, op.Kind == KindRemove && op.Reason == Deleted:
		return event{outcome: apitypes.OutcomeDeleted}
	case op.Kind == KindReplace && op.isJobKeyUpdate():
		return event{outcome: apitypes.OutcomeReplaced}
	case op.Kind == KindRedrive && op.From != op.Queue:
		return event{outcome: apitypes.OutcomeMoved}
	}
	return event{}
}

// arrival reports whether op puts a job into a queue or gives it a new body, and returns that body.
func (op *Op) arrival() (body []byte, arrives bool) {
	switch op.Kind {
	case KindEnqueue:
		return op.Msg.Body, true
	case KindReplace:
		return op.Body, true
	case KindRedrive:
		return op.Msg.Body, !op.Withholds // a retry in place has arrived with its KindReplace
	}
	return nil, false
}

// RecordDuplicate tells the job log, if it is on, that an enqueue to the named queue was dropped for this reason. The
// job has no message, and hence no ID.
func (ix *Index) RecordDuplicate(name, body, trace []byte, reason string) {
	if ix.recorder.Log == nil {
		return
	}

	ix.recordEvent(&attempts.Ended{
		Queue:   string(name),
		Outcome: apitypes.OutcomeDuplicate,
		Error:   []byte(reason),
		Trace:   string(trace),
		Body:    attempts.CopyBody(body), // the store has not taken the caller's buffer
	})
}

func (ix *Index) recordEvent(entry *attempts.Ended) {
	if !settings.IsControlQueue(entry.Queue) {
		entry.Time = ix.now
		ix.recorder.Event(entry)
	}
}
