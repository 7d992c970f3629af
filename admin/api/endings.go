package api

import (
	"errors"
	"fmt"
	"math"
	"net/http"

	"qserver/internal/apitypes"
	"qserver/internal/httpjson"
	"qserver/storage"
	"qserver/storage/queue"
	"qserver/storage/settings"
)

// This file has the endpoints that end a delivery. Handler.ServeHTTP has already checked the permission for the queue.

// ack acknowledges messages by their receipts, and responds with {"acked": …}.
func ack(r *request) error {
	var body apitypes.AckRequest
	if err := r.readJSON(maxBodyBytes, &body); err != nil {
		return err
	}

	count, err := r.endDeliveries(body.Receipts, (*storage.Session).Ack)
	if err != nil {
		return err
	}

	httpjson.Write(r.w, http.StatusOK, apitypes.Acked{Acked: count})
	return nil
}

// requeue returns reserved messages to their queue, and responds with {"requeued": …}.
func requeue(r *request) error {
	var body apitypes.RequeueRequest
	if err := r.readJSON(maxBodyBytes, &body); err != nil {
		return err
	}

	report, err := parseReport(queue.CauseRequeued, body.Delay, body.Position)
	if err != nil {
		return err
	}

	count, err := r.endDeliveries(body.Receipts, func(session *storage.Session, name []byte, pick storage.Pick) error {
		return session.End(name, pick, report)
	})
	if err != nil {
		return err
	}

	httpjson.Write(r.w, http.StatusOK, apitypes.Requeued{Requeued: count})
	return nil
}

// failJobs reports failed attempts, and responds with {"failed": …}. If the body sets ack, the messages are also
// removed.
func failJobs(r *request) error {
	var body apitypes.FailRequest
	if err := r.readJSON(maxBodyBytes, &body); err != nil {
		return err
	}

	failure, err := parseFailure(&body)
	if err != nil {
		return err
	}

	count, err := r.endDeliveries(body.Receipts, func(session *storage.Session, name []byte, pick storage.Pick) error {
		if body.Ack {
			return session.AckFailed(name, pick, failure.Error)
		}
		return session.End(name, pick, failure)
	})
	if err != nil {
		return err
	}

	httpjson.Write(r.w, http.StatusOK, apitypes.Failed{Failed: count})
	return nil
}

// parseFailure validates body and converts it into the report of a failed attempt.
func parseFailure(body *apitypes.FailRequest) (queue.Report, error) {
	hasRetryOptions := body.Delay != "" || body.Position != ""
	if body.Ack && hasRetryOptions {
		err := errors.New("ack removes the messages, so it cannot be combined with delay or position")
		return queue.Report{}, badRequest{err}
	}

	failure, err := parseReport(queue.CauseFailed, body.Delay, body.Position)
	if err != nil {
		return queue.Report{}, err
	}
	failure.Error = []byte(body.Error)
	return failure, nil
}

// parseReport builds the report that ends a delivery, from its cause and the optional request fields delay and
// position.
func parseReport(cause queue.Cause, delay, position string) (report queue.Report, err error) {
	report.Cause = cause

	if position != "" {
		report.Position, err = settings.ParsePosition(position)
		if err != nil {
			return report, badRequest{fmt.Errorf("position %w", err)}
		}
	}

	if delay != "" {
		report.Retry = queue.RetryAfterDelay
		report.Delay, err = parseDurationField("delay", delay, 0, hundredYears)
	}
	return report, err
}

// endDeliveries ends the deliveries with the given receipts, commits, and returns how many it ended. It skips invalid
// and stale receipts. end decides how a delivery ends, for example by an ack, and receives the queue's name.
func (r *request) endDeliveries(
	receipts []uint64, end func(*storage.Session, []byte, storage.Pick) error,
) (count int, err error) {
	if len(receipts) == 0 || len(receipts) > maxLimit {
		return 0, badRequest{fmt.Errorf("receipts must have 1 to %d entries", maxLimit)}
	}

	session := r.store.NewSession()
	defer session.Close()

	for _, receipt := range receipts {
		if receipt == 0 || receipt > math.MaxInt64 {
			continue // invalid
		}

		err := end(session, []byte(r.scope.Name), storage.Pick{Receipt: receipt})
		if errors.Is(err, storage.ErrNotFound) {
			continue // stale
		}
		if err != nil {
			if count > 0 {
				err = afterChange(err)
			}
			commitErr := session.Commit() // for the deliveries that have already ended
			return 0, errors.Join(err, commitErr)
		}
		count++
	}

	return count, session.Commit()
}
