package storage_test

import (
	"errors"
	"fmt"
	"math"

	"qserver/storage"
)

// addQueues creates two queues, each with its name as its only message. The first call makes the queue numbers wrap
// around, towards those of the model's queues.
func (r *modelRun) addQueues(c *storage.Session) error {
	if len(r.added) == 0 {
		if err := setNextQueueNumber(r.s, math.MaxUint32-1); err != nil {
			return err
		}
	}

	for range 2 {
		name := fmt.Append(nil, "added", len(r.added))
		r.added = append(r.added, name)
		_, err := c.Enqueue(name, storage.PutRequest{Body: name})
		if err := errors.Join(err, c.Commit()); err != nil {
			return err
		}
	}
	return nil
}

// compareAdded checks that the queues of addQueues still have their own messages.
func (r *modelRun) compareAdded() error {
	for _, name := range r.added {
		d, _, err := r.sessions[0].Peek(name)
		if err != nil || string(d.Body) != string(name) {
			return errors.Join(err, fmt.Errorf("queue %s starts with %q, want its own name", name, d.Body))
		}
	}
	return nil
}
