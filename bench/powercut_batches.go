package main

import (
	"context"
	"errors"
	"fmt"

	"qserver/bench/client"
)

// The batches in the load of a qserver that fsyncs, during a power cut.

const (
	cutMemberQueue = "members"
	cutBatchSize   = 2

	watchedCallbacks = "watched-callbacks" // has a worker, so that a callback can start just before the cut
	keptCallbacks    = "kept-callbacks"    // has none, so that each callback must be there exactly once
)

// cutBatches has the batches of one run, by name. A name is also the body of the batch's callback and members.
type cutBatches map[string]*cutBatch

type cutBatch struct {
	key            string
	opened, closed bool // the server has confirmed this
	finished       bool // its callback has been delivered

	callbacksAfterCut int
	violation         error
}

// runNext enqueues a batch, and works on members and callbacks. It leaves one member, so that the cut always finds an
// unfinished batch. Only one goroutine may call it.
func (all cutBatches) runNext(conn client.Conn) error {
	name := fmt.Sprint(len(all))
	queue := []string{watchedCallbacks, keptCallbacks}[len(all)%2]
	batch := &cutBatch{key: queue + "/callback=" + name}
	all[name] = batch

	if err := conn.Set([]byte(batch.key), noFlags, []byte(name)); err != nil {
		return err
	}
	batch.opened = true

	for range cutBatchSize {
		if err := conn.Set([]byte(cutMemberQueue+"/join="+queue+":"+name), noFlags, []byte(name)); err != nil {
			return err
		}
	}

	var err error
	if batch.closed, err = conn.Delete([]byte(batch.key + "/close")); err != nil {
		return err
	}

	for range min(len(all), cutBatchSize) {
		if _, err := all.take(conn, cutMemberQueue); err != nil {
			return err
		}
	}
	_, err = all.take(conn, watchedCallbacks)
	return err
}

// take checks and acks the next member or callback of a queue. It returns its batch, or nil if there is none.
func (all cutBatches) take(conn client.Conn, queue string) (*cutBatch, error) {
	body, _, err := conn.Get([]byte(queue), noWait)
	if body == nil {
		return nil, err
	}
	batch := all[string(body)]
	if batch == nil {
		return nil, fmt.Errorf("%s delivers %q, which belongs to no batch", queue, body)
	}

	if queue != cutMemberQueue {
		callback, err := conn.DescribeCallback(queue)
		if err != nil {
			return nil, err
		}
		batch.finish(callback.Result)
	} else if batch.finished {
		batch.violation = errors.New("a member is delivered after the callback")
	}

	_, err = conn.Delete([]byte(queue))
	return batch, err
}

// finish checks the result of a batch. Each of its members is acked, so only its producer can have failed.
func (b *cutBatch) finish(got client.BatchResult) {
	want := client.BatchResult{State: "closed", Total: cutBatchSize, Done: cutBatchSize, Succeeded: true}
	if !b.closed && got.State == "aborted" {
		want = client.BatchResult{State: "aborted", Total: got.Total, Done: got.Total}
	}

	b.finished = true
	if got != want {
		b.violation = fmt.Errorf("its result is %+v, want %+v", got, want)
	}
}

// checkBatches finishes the batches after a power cut. Each must get one callback, after its members, and with the
// right result. The load must have stopped.
func (r *powerCutRun) checkBatches(ctx context.Context) error {
	conn, err := r.connect(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()

	for _, batch := range r.batches {
		if batch.opened && !batch.closed {
			if _, err := conn.Delete([]byte(batch.key + "/abort")); err != nil {
				return err
			}
		}
	}

	waitErr := eventually(ctx, "every batch has a callback", func() bool {
		err = r.batches.drain(conn)
		return err != nil || r.batches.haveFinished()
	})
	for name, batch := range r.batches {
		if batch.callbacksAfterCut > 1 {
			err = errors.Join(err, fmt.Errorf("batch %s has %d callbacks", name, batch.callbacksAfterCut))
		}
		if batch.violation != nil {
			err = errors.Join(err, fmt.Errorf("batch %s: %w", name, batch.violation))
		}
	}
	return errors.Join(waitErr, err)
}

// drain takes what is ready after the cut. The callbacks come first, so that an early one is noticed.
func (all cutBatches) drain(conn client.Conn) error {
	for _, queue := range []string{watchedCallbacks, keptCallbacks, cutMemberQueue} {
		for {
			batch, err := all.take(conn, queue)
			if err != nil {
				return err
			}
			if batch == nil {
				break
			}
			if queue != cutMemberQueue {
				batch.callbacksAfterCut++
			}
		}
	}
	return nil
}

// haveFinished reports whether every confirmed batch has had a callback.
func (all cutBatches) haveFinished() bool {
	for _, batch := range all {
		if batch.opened && !batch.finished {
			return false
		}
	}
	return true
}
