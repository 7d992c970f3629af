package memcache

import (
	"errors"

	"qserver/access"
	"qserver/protocol/memcache/wire"
)

// A producer that enqueues quietly gets no error (noreply), or may never read it (SETQ, ms with q). The store therefore
// reports such refusals to the operator. Two kinds are left out here: refusals for size or memory, which the store
// reports anyway, and misses of add or replace, which a correct client expects.

var (
	errPaused  = errors.New("the queue is paused")
	errAppend  = errors.New("append and prepend are not supported")
	errBadBody = errors.New("the body does not have the announced length")
)

// enqueuesQuietly reports whether the current command is an enqueue that gets no reply if it succeeds.
func (c *conn) enqueuesQuietly() bool {
	switch c.cmd.Verb {
	case wire.VerbSet, wire.VerbAdd, wire.VerbReplace, wire.VerbAppend, wire.VerbPrepend:
	default:
		return false
	}

	// Workers also use set to report a failure or their name, which enqueues nothing.
	switch {
	case c.permissionToStore(c.cmd.Verb) != access.Put:
		return false
	case c.cmd.Protocol == wire.Binary:
		replacesBody := c.protoState.frame.CAS != 0 // of the reserved message with that receipt
		return c.protoState.frame.Quiet && !replacesBody
	case c.cmd.Protocol == wire.MetaText:
		return c.protoState.meta.Has(flagQuiet)
	}
	return c.cmd.NoReply
}

// reportIfQuietEnqueue tells the store that the current command was refused, if it is a quiet enqueue.
func (c *conn) reportIfQuietEnqueue(reason error) {
	if !c.enqueuesQuietly() {
		return
	}

	queueName := c.cmd.Key.Name
	if err := c.checkPermission(access.Put); err != nil {
		queueName = nil // a user must not trigger a warning about a queue that they cannot write to
	}

	c.srv.Store.CountQuietRefusal(queueName, c.peer, reason.Error())
}

// reportQuietIfPaused tells the store that a quiet enqueue was refused, if its queue is paused. It must look that up,
// because storage.ErrNotStored has several causes.
func (c *conn) reportQuietIfPaused() {
	if !c.enqueuesQuietly() {
		return
	}

	q, _ := c.srv.Store.PausedQueue(c.cmd.Key.Name)
	if q.Pause.Enqueue {
		c.reportIfQuietEnqueue(errPaused)
	}
}
