package checkpoint

import (
	"math"

	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

// Unbounded is the RetryBound of a queue whose retries may be due at any time.
const Unbounded = math.MaxUint64

// trackLastRetryDue updates q.LastRetry, the latest time at which a retry in the queue is due. Call it before op is
// counted in the queue's totals.
func (q *changedQueue) trackLastRetryDue(op *queue.Op) {
	if q.Totals.Live == 0 {
		// An empty queue has no retries, so LastRetry is known to cover all of them from here on.
		q.LastRetry = 0
		q.RetriesBounded = true
	}

	if op.IsRetry() {
		q.LastRetry = max(q.LastRetry, op.NewDue)
	}
}

// RetryBound returns a time, in Unix ms, after which none of the queue's retries in the tree is due. It returns
// Unbounded if that time is unknown, and 0 if the tree does not have the queue. It needs no lock.
func (f *File) RetryBound(queueNum uint32) (bound uint64, err error) {
	err = f.View(func(view *tree.View) error {
		value, found, err := view.Get(schema.Queues, schema.QueueKey(queueNum))
		if err != nil || !found {
			return err
		}

		q, err := schema.DecodeQueue(schema.QueueKey(queueNum), value)
		bound = Unbounded
		if q.RetriesBounded {
			bound = uint64(q.LastRetry)
		}
		return err
	})
	return bound, err
}

// SetRetryBound stores the latest time at which one of a queue's retries is due, in Unix ms. It may be called
// concurrently with any other method.
//
// The caller finds that time by scanning all the queue's delayed messages. Checkpoints track the retries that are
// added meanwhile.
func (f *File) SetRetryBound(queueNum uint32, latestRetryDue int64) error {
	key := schema.QueueKey(queueNum)
	return f.Update(func(tx *tree.Tx) error {
		value, found, err := tx.Get(schema.Queues, key)
		if err != nil || !found {
			return err
		}

		q, err := schema.DecodeQueue(key, value)
		if err != nil {
			return err
		}

		q.LastRetry = max(q.LastRetry, latestRetryDue)
		q.RetriesBounded = true // no retry is due after LastRetry
		return tx.Put(schema.Queues, key, schema.AppendQueue(nil, &q))
	})
}
