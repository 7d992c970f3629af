//go:build e2e

package faults

import (
	"encoding/json"
	"errors"
	"fmt"

	"qserver/e2e/support/harness"
)

// callbackQueue has no worker, so every callback must still be there at the end.
const callbackQueue = "callbacks"

// A batch says which of its producer's requests were confirmed. Its name is its index in state.batches.
type batch struct{ opened, closed bool }

// batchStatus is the progress of a batch, or its result.
type batchStatus struct {
	Batch, State                        string
	Total, Pending, Done, Dead, Removed int
	Succeeded                           bool
}

func batchKey(number int) string       { return fmt.Sprint(callbackQueue, "/callback=", number) }
func batchReference(number int) string { return fmt.Sprint(callbackQueue, ":", number) }

// enqueueBatch sends new jobs as a batch, and stops at the first request that is not confirmed.
func (s *server) enqueueBatch(count, size int) error {
	conn, err := s.dial()
	if err != nil {
		return err
	}
	defer conn.Close()

	number := len(s.tr.batches)
	s.tr.batches = append(s.tr.batches, batch{})

	if err := ask(conn, "add "+batchKey(number)+" 0 0 1\r\nx", "STORED"); err != nil {
		return err
	}
	s.tr.batches[number].opened = true

	if err := s.sendJobs(conn, count, size, batchReference(number)); err != nil {
		return err
	}

	if err := ask(conn, "delete "+batchKey(number)+"/close", "DELETED"); err != nil {
		return err
	}
	s.tr.batches[number].closed = true
	return nil
}

// awaitCallbacks waits until the server has enqueued this many callbacks.
func (s *server) awaitCallbacks(want int) {
	s.T.Helper()
	s.tr.await(s.host+" enqueues callbacks", func() error {
		conn, err := s.dial()
		if err != nil {
			return err
		}
		defer conn.Close()

		return compareCallbacks(conn, want)
	})
}

// compareCallbacks returns an error unless the server has one callback for each finished batch.
func compareCallbacks(conn *harness.Conn, finished int) error {
	count, err := conn.Count(callbackQueue)
	if err == nil && count != finished {
		return fmt.Errorf("there are %d callbacks for %d finished batches", count, finished)
	}
	return err
}

// getJSON decodes the value of a key into result, and reports whether there is one.
func getJSON(conn *harness.Conn, key string, result any) (found bool, err error) {
	fmt.Fprintf(conn, "get %s\r\n", key)
	body, _, found, err := conn.Value()
	if err != nil || !found {
		return false, err
	}
	return true, json.Unmarshal([]byte(body), result)
}

// reserveCallbacks adds the results of the ready callbacks to results, by their batch's reference.
func reserveCallbacks(conn *harness.Conn, results map[string]batchStatus) error {
	for {
		fmt.Fprintf(conn, "get %s\r\n", callbackQueue)
		if _, _, found, err := conn.Value(); err != nil || !found {
			return err
		}

		var details struct {
			Result batchStatus `json:"batch_result"`
		}
		if found, err := getJSON(conn, callbackQueue+"/info", &details); err != nil || !found {
			return err
		}
		results[details.Result.Batch] = details.Result
	}
}

// compareBatches returns an error unless each batch either waits for exactly its delivered members, or has none and
// exactly one callback. It adds the callbacks that it reserves to results.
func (s *server) compareBatches(conn *harness.Conn, delivered map[int]bool, results map[string]batchStatus) error {
	if err := reserveCallbacks(conn, results); err != nil {
		return err
	}

	for number, b := range s.tr.batches {
		status, finished := results[batchReference(number)]
		unfinished, err := getJSON(conn, batchKey(number)+"/info", &status)
		switch {
		case err != nil:
			return err
		case !b.opened && !finished && !unfinished:
			continue
		case finished == unfinished:
			return fmt.Errorf("batch %d has a callback: %v, and is unfinished: %v", number, finished, unfinished)
		}

		if err := s.tr.judgeBatch(b, status, finished, delivered); err != nil {
			return fmt.Errorf("%+v: %w", status, err)
		}
	}
	return compareCallbacks(conn, len(results))
}

// judgeBatch returns an error unless the status of a batch fits what became of its members.
func (tr *trial) judgeBatch(b batch, status batchStatus, finished bool, delivered map[int]bool) error {
	var pending, done, uncertain int
	for number, j := range tr.jobs {
		switch {
		case j.batch != status.Batch:
		case delivered[number]:
			pending++
		case j.fate == acked:
			done++
		default:
			uncertain++
		}
	}

	isDue := pending == 0 && status.State != "open"
	wasRepaired := tr.corrupt && pending+uncertain > 0
	switch {
	case status.Pending != pending || finished != isDue:
		return fmt.Errorf("it has finished: %v, and %d members remain", finished, pending)
	case status.Done < done || status.Done > done+uncertain:
		return fmt.Errorf("%d members were acked, and %d more may have been", done, uncertain)
	case wasRepaired && (status.State != "aborted" || status.Succeeded):
		return errors.New("the repair has not aborted it")
	case wasRepaired, tr.mayLackJobs && status.State == "aborted" && !status.Succeeded:
		return nil
	case b.closed && status.State != "closed":
		return errors.New("its producer has closed it")
	case status.Total != status.Pending+status.Done || status.Succeeded != finished:
		return errors.New("no member has failed, so it must succeed when it finishes")
	}
	return nil
}
