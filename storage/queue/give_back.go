package queue

import (
	"bytes"
	"regexp"
	"slices"

	"qserver/jobs/errorclass"
)

// A give-back is a requeue with an error, as a worker sends during an outage of its database. It uses no attempt and is
// no failure, but the job keeps the error, and is listed among the retries while it is delayed.
//
// The error alone cannot mark such a job, because a redriven one has an error and no attempt too. The record format has
// no field for the mark, so it borrows Fields.Worker. Only dead letters need that field for a name, and a redrive or a
// move clears it. Each later requeue repeats the mark, so that replicas and checkpoints need only the record.
const giveBackMark = "(given back)"

// givenBack reports whether f, which may be nil, has the mark.
func (f *Fields) givenBack() bool { return f != nil && string(f.Worker) == giveBackMark }

// withGiveBackMark returns f, which may be nil, with the mark added.
func (f *Fields) withGiveBackMark() *Fields { return f.With(&Fields{Worker: []byte(giveBackMark)}) }

// LastWorker returns the name of the worker that held a dead letter last, or "" if it had none.
func (f *Fields) LastWorker() string {
	if f.givenBack() {
		return ""
	}
	return string(f.Worker)
}

// givesBack reports whether r gives msg back, or requeues a msg that an earlier delivery has given back.
func (r *Report) givesBack(msg *Message) bool {
	return r.Cause == CauseRequeued && (len(r.Error) > 0 || msg.fields.givenBack())
}

// IsRetry reports whether r, a delayed message, has used an attempt, was given back, or holds up its ordered group.
func (r *Row) IsRetry() bool { return isRetry(r.Deliveries, r.More) }

// IsRetry reports whether op delays a message as a retry: see Row.IsRetry.
func (op *Op) IsRetry() bool { return op.Kind == KindRelease && isRetry(op.Count, op.More) }

func isRetry(attempts uint32, f *Fields) bool {
	return attempts > 0 || f.givenBack() || f.blocksGroup()
}

// GiveBackNote returns the two lines that the client packages append to a job's error when they give it back, as in
// "waiting for redis: refused\ngive-back 2 at 1799067217". count begins with the line break. Both are nil if errorText
// has no such note.
func GiveBackNote(errorText []byte) (reason, count []byte) {
	const maxCountLen = 40

	end := bytes.LastIndexByte(errorText, '\n')
	if end < 0 || len(errorText)-end > maxCountLen || !bytes.HasPrefix(errorText[end:], []byte("\ngive-back ")) {
		return nil, nil
	}

	start := bytes.LastIndexByte(errorText[:end], '\n') + 1
	return errorText[start:end], errorText[end:]
}

// withoutGiveBackNote returns the error that a job had before it was given back.
func withoutGiveBackNote(errorText []byte) []byte {
	reason, count := GiveBackNote(errorText)
	if count == nil {
		return errorText
	}
	return bytes.TrimSuffix(errorText[:len(errorText)-len(reason)-len(count)], []byte("\n"))
}

var giveBackCount = regexp.MustCompile(`^\ngive-back ([1-5]) at \d+(.*)$`)

// withWaitEnded returns errorText with a note for which no worker passes the job over, whatever its check says. The
// note's time becomes 0, and a last give-back is restored, so the run uses no attempt if the store is still down.
// Without any note, a worker would not excuse a job that meets a connection which the outage has broken.
func withWaitEnded(errorText []byte) []byte {
	const lastButOne = '4'

	_, count := GiveBackNote(errorText)
	match := giveBackCount.FindSubmatch(count)
	if match == nil {
		return errorText
	}

	numberAt := len(errorText) - len(count) + len("\ngive-back ")
	return slices.Concat(errorText[:numberAt], []byte{min(match[1][0], lastButOne)}, []byte(" at 0"), match[2])
}

// RetryErrorClass is errorclass.Of for a retry. A job that was given back is listed under that reason, not an earlier
// error.
func RetryErrorClass(errorText []byte) (text []byte, errorClass uint64) {
	if reason, _ := GiveBackNote(errorText); reason != nil {
		return errorclass.Of(reason)
	}
	return errorclass.Of(errorText)
}
