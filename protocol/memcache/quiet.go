package memcache

import (
	"bytes"
	"errors"
	"os"
	"time"

	"qserver/access"
	"qserver/protocol/memcache/wire"
	"qserver/storage"
)

// A producer that enqueues quietly gets no error (noreply), or may never read it (SETQ, ms with q). With noreply, it
// notices only that a write fails. So when the server refuses one of its jobs, or stops serving it, the connection is
// reset. The others are not: their libraries swallow a reset, or resend jobs that were stored.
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

// startsWithNoreplyEnqueue reports whether the first request in input looks like an enqueue with noreply. It serves for
// input that this node does not run, and which may even start within a body.
func (c *conn) startsWithNoreplyEnqueue(input []byte) bool {
	if c.binary {
		return false
	}

	line, _, _ := bytes.Cut(input[:min(len(input), maxLine)], []byte("\n"))
	var cmd wire.Command
	cmd.Parse(bytes.TrimSuffix(line, []byte("\r")))
	return isEnqueue(cmd.Verb) && cmd.Verb != wire.VerbMetaSet && isQuietWrite(&cmd)
}

// resetIfNoreplyRefusal must follow each storage command. After a refused enqueue with noreply, the quiet enqueues that
// have already arrived still run, for up to drainTime, because their producer takes them for stored. Then the
// connection is reset.
func (c *conn) resetIfNoreplyRefusal(refused bool) {
	if c.cmd.NoReply && c.enqueuesQuietly() {
		c.quietProducer = true
		if refused && !c.owesReset() {
			c.resetBy = time.Since(c.srv.started) + drainTime
		}
	}

	if c.owesReset() && (c.ending != keepOpen || time.Since(c.srv.started) >= c.resetBy || !c.hasMoreInput()) {
		c.endWithReset()
	}
}

// owesReset reports whether an enqueue with noreply was refused. Only quiet enqueues may run from then on: a worker's
// ack, for example, must not remove the job whose follow-up is missing.
func (c *conn) owesReset() bool { return c.resetBy != 0 }

// hasMoreInput reports whether further input has arrived. It does not block, and may invalidate c.cmd.Key.
func (c *conn) hasMoreInput() bool {
	if len(c.in.buffered()) > 0 {
		return true
	}

	err := c.in.fill(nonblocking)
	if errors.Is(err, os.ErrDeadlineExceeded) { // perhaps only the idle check
		c.armReadDeadline()
		err = c.in.fill(nonblocking)
	}
	return err == nil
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
