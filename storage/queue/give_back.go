package queue

import "cmp"

// A give-back is a requeue with an error, as a worker sends during an outage of its database. It uses no attempt and is
// no failure, but the job keeps the error, and is listed among the retries while it is delayed.
//
// The error alone cannot mark such a job, because a redriven one has an error and no attempt too. The mark is therefore
// Fields.Worker, which every release stores, and which a redrive or a move clears. Each later requeue repeats it, so
// that replicas and checkpoints need only the record. Replicas of 1.8 and older count a give-back as a failure.

// givenBack reports whether f, the fields of a live message or of a release or count record, have the mark. f may be nil.
func (f *Fields) givenBack() bool { return f != nil && len(f.Worker) > 0 }

// markIfGivenBack returns fields, which may be nil, for the record that ends reservation as reported. It adds the mark
// to the requeue of a job that is or was given back.
func (ix *Index) markIfGivenBack(fields *Fields, reservation *Reservation, report *Report) *Fields {
	isGivenBack := len(report.Error) > 0 || reservation.Msg.fields.givenBack()
	if report.Cause != CauseRequeued || !isGivenBack || ix.Format() < Format3 {
		return fields
	}

	name := cmp.Or(reservation.Client().Name, "unnamed")
	return fields.With(&Fields{Worker: []byte(name[:min(len(name), MaxWorkerName)])})
}

// IsRetry reports whether r, a delayed message, has used an attempt or was given back.
func (r *Row) IsRetry() bool { return r.Deliveries > 0 || r.More.givenBack() }

// IsRetry reports whether op delays a message that has used an attempt or was given back.
func (op *Op) IsRetry() bool { return op.Kind == KindRelease && (op.Count > 0 || op.More.givenBack()) }
