package checkpoint

import (
	"math"

	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

// Unbounded is the RetryBound of a queue whose retries may be due at any time.
const Unbounded = math.MaxUint64

// trackLastRetryDue updates the queue's retry bound for op, which is not yet counted in its totals.
func (q *changedQueue) trackLastRetryDue(op *queue.Op) {
	if q.Totals.Live == 0 {
		// An empty queue has no retries, so LastRetry is known to cover all of them from here on.
		q.LastRetry = 0
		q.RetriesBounded = true
	}

	deliveries := op.Count
	isRetry := op.Kind == queue.KindRelease && deliveries > 0
	if isRetry {
		q.LastRetry = max(q.LastRetry, op.NewDue)
	}
}

// RetryBound returns a time, in Unix ms, after which none of the queue's retries in the tree is due. It returns
// Unbounded if that time is unknown, and 0 if the tree does not have the queue. It needs no lock.
func (f *File) RetryBound(num uint32) (bound uint64, err error) {
	err = f.View(func(v *tree.View) error {
		value, found, err := v.Get(schema.Queues, schema.QueueKey(num))
		if err != nil || !found {
			return err
		}
		q, err := schema.DecodeQueue(schema.QueueKey(num), value)
		bound = Unbounded
		if q.RetriesBounded {
			bound = uint64(q.LastRetry)
		}
		return err
	})
	return bound, err
}

// SetRetryBound stores the latest due time of the retries that a scan of all the queue's delayed rows has found. The tree must have been in
// format 3 when that scan began. It may be called concurrently with any other method.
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
