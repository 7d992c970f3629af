package memcache

import (
	"bytes"
	"errors"

	"qserver/access"
	"qserver/protocol/memcache/wire"
	"qserver/storage"
)

// A producer that enqueues quietly gets no error (noreply), or may never read it (SETQ, ms with q). It notices only that
// a write fails. So when the server refuses one of its jobs, or stops serving it, the connection is reset.
//
// The store also reports such refusals to the operator. Those for size or memory are left out here, because it reports
// them anyway. A duplicate, or a miss of add or replace, is no refusal: a correct client expects it.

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

// startsWithQuietEnqueue reports whether the first request in input looks like a quiet enqueue. It serves for input that
// this node does not run, and which may even start within a body.
func (c *conn) startsWithQuietEnqueue(input []byte) bool {
	if c.binary {
		var frame wire.Frame
		isFrame := len(input) >= wire.HeaderLength && frame.Parse(input)
		return isFrame && frame.Quiet && isEnqueue(frame.Verb)
	}

	line, _, _ := bytes.Cut(input[:min(len(input), maxLine)], []byte("\n"))
	var cmd wire.Command
	cmd.Parse(bytes.TrimSuffix(line, []byte("\r")))
	return isEnqueue(cmd.Verb) && isQuietWrite(&cmd)
}

// resetIfQuietRefusal must follow each storage command. If that was a quiet enqueue whose job is lost, no further
// command runs: a worker's ack, for example, must not remove the job whose follow-up was refused.
func (c *conn) resetIfQuietRefusal(stored bool) {
	refused := !stored && !c.skippedOnPurpose
	c.skippedOnPurpose = false
	if !c.enqueuesQuietly() {
		return
	}

	c.quietProducer = true
	if refused {
		c.endWithReset()
	}
}

// isExpectedMiss reports whether err, the store's error for the current command, only says that the job is a duplicate
// or that the condition of an add or replace does not hold.
func (c *conn) isExpectedMiss(err error) bool {
	return errors.Is(err, storage.ErrNotStored) && !errors.Is(err, storage.ErrPausedOrFull)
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
