package memcache

import (
	"errors"
	"hash/maphash"

	"qserver/storage"
)

// maxRefusedOrders bounds a refusedBulk. Beyond it, all of the bulk's groups and keys count as refused.
const maxRefusedOrders = 1024

var bulkSeed = maphash.MakeSeed()

// refusedBulk records which groups and job keys of a connection's latest bulk enqueue were refused for lack of space.
// It stores only hashes.
type refusedBulk struct {
	id     uint64          // hash of the bulk's ID
	orders map[uint64]bool // see orderingKey
	err    error           // the latest refusal, or nil
}

// orderingKey returns a hash shared by the jobs that must stay in order: those of one group or, if req has no group,
// those with one job key. The rows of an outbox keep their order in the whole queue.
func orderingKey(queue []byte, req *storage.PutRequest) uint64 {
	if req.Imported {
		return maphash.Comparable(bulkSeed, [3]string{string(queue), "", ""})
	}
	if req.Group != "" {
		return maphash.Comparable(bulkSeed, [3]string{string(queue), req.Group, ""})
	}
	return maphash.Comparable(bulkSeed, [3]string{string(queue), "", req.Key})
}

// enqueueInOrder enqueues req and returns its ID. Clients mark the jobs of one bulk enqueue with the meta flag
// Pbulk=ID, which older servers ignore. Once a job is refused for lack of space, the bulk's later jobs with the same
// group or key are refused too, so that they cannot overtake it.
func (c *conn) enqueueInOrder(queue []byte, req *storage.PutRequest) (uint64, error) {
	bulkName := c.hint("bulk=")
	hasOrder := req.Group != "" || req.Key != "" || req.Imported
	if bulkName == nil || !hasOrder {
		return c.session.Enqueue(queue, *req)
	}

	refused := &c.protoState.refused
	refused.selectBulk(bulkName)
	if refused.blocks(queue, req) {
		return 0, refused.err
	}

	id, err := c.session.Enqueue(queue, *req)
	if isOutOfSpace(err) {
		refused.add(queue, req, err)
	}
	return id, err
}

// selectBulk makes the named bulk the latest one, and forgets the refusals of any other.
func (r *refusedBulk) selectBulk(name []byte) {
	if id := maphash.Bytes(bulkSeed, name); r.id != id {
		*r = refusedBulk{id: id}
	}
}

// add records that req was refused with err.
func (r *refusedBulk) add(queue []byte, req *storage.PutRequest, err error) {
	if r.orders == nil {
		r.orders = make(map[uint64]bool)
	}

	r.orders[orderingKey(queue, req)] = true
	r.err = err
}

// blocks reports whether req could overtake a job that was refused.
func (r *refusedBulk) blocks(queue []byte, req *storage.PutRequest) bool {
	if r.err == nil {
		return false // nothing has been refused
	}
	if len(r.orders) == maxRefusedOrders {
		return true // too many to track, so all count as refused
	}

	return r.orders[orderingKey(queue, req)]
}

// isOutOfSpace reports whether an enqueue failed because the queue, the disk or the memory is full.
func isOutOfSpace(err error) bool {
	queueFull := errors.Is(err, storage.ErrNotStored) && !isDuplicate(err)
	return queueFull || errors.Is(err, storage.ErrDiskFull) || errors.Is(err, storage.ErrNoMemory)
}

// isDuplicate reports whether err says that the job was enqueued before.
func isDuplicate(err error) bool {
	return errors.Is(err, storage.ErrKeyExists) || errors.Is(err, storage.ErrMemberResent)
}
