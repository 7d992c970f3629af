package memcache

import (
	"cmp"
	"errors"

	"qserver/access"
	"qserver/protocol/memcache/wire"
	"qserver/storage"
	"qserver/storage/queue"
)

// joinState is what a connection remembers about the option join=.
type joinState struct {
	batch          storage.BatchName // the latest valid one; further members reuse its strings
	abortIfRefused bool              // the current command is a quiet enqueue into batch
}

// checkJoin must follow the parsing of each storage command, whose error so far is refusal. It notes the batch that the
// command joins, if any. It returns refusal, or else an error if the batch's name is invalid or the user may not join.
func (c *conn) checkJoin(refusal error) error {
	key := &c.cmd.Key
	if !key.Joins() {
		if refusal == nil || !c.enqueuesQuietly() {
			return refusal
		}
		key = &wire.Key{Raw: c.cmd.IntendedKey(c.srv.NoKeyOptions)}
	}

	var buf [256]byte
	queueName, name := key.Join(buf[:0], c.srv.NoKeyOptions)
	if refusal != nil && len(name) == 0 {
		return refusal
	}

	join := &c.ensureProtocolState().join
	isKnown := len(name) > 0 && string(name) == join.batch.Name && string(queueName) == join.batch.Queue
	if !isKnown {
		batch, err := storage.ParseBatchName(string(queueName)+":"+string(name), "" /* defaultQueue */)
		if err != nil {
			return cmp.Or(refusal, wire.OptionError(oneLine(err)))
		}
		join.batch = batch
	}

	// A member can hold the callback back, so joining needs the permission for that queue too.
	if !c.permissions.Load().May(access.Put, join.batch.Queue) {
		return cmp.Or[error](refusal, &permissionError{user: c.user.Name, permission: access.Put, queue: join.batch.Queue})
	}

	join.abortIfRefused = c.enqueuesQuietly()
	return refusal
}

// discardMalformedFrame discards the body of a refused binary request whose key is still unread. If that is a quiet
// enqueue of a member, it aborts the batch.
func (c *conn) discardMalformedFrame(frame *wire.Frame) {
	if c.enqueuesQuietly() && frame.ValueLength >= 0 {
		keyEnd := min(frame.ExtrasLength+frame.KeyLength, maxLine)
		if !c.awaitBytes(keyEnd) {
			return
		}

		c.cmd.Key.Raw = c.in.buffered()[frame.ExtrasLength:keyEnd]
		c.checkJoin(wire.ErrFormat)
		c.endJoin(false /* stored */)
	}

	c.discard(frame.BodyLength())
}

// endStore must follow each storage command.
func (c *conn) endStore(stored bool) {
	c.countSet(stored)
	c.endJoin(stored)

	refused := !stored && !c.skippedOnPurpose
	c.skippedOnPurpose = false
	c.noteRefusedQueue(refused)
	c.resetIfNoreplyRefusal(refused)
}

// endJoin aborts the batch if the current command was a quiet enqueue of a member and has failed. The producer may not
// learn of the loss, and its close would otherwise let the batch succeed.
func (c *conn) endJoin(stored bool) {
	if c.protoState == nil {
		return
	}

	join := &c.protoState.join
	if join.abortIfRefused && !stored {
		c.abortIncompleteBatch(join.batch)
	}
	join.abortIfRefused = false
}

// abortIncompleteBatch aborts a batch that has lost a member. If it cannot, it closes the connection, so that a close
// later in the pipeline does not run.
func (c *conn) abortIncompleteBatch(batch storage.BatchName) {
	info, err := c.session.Batch(batch)
	if err == nil && info.State == queue.BatchAborted {
		return // a stream of refusals must not fill the log
	}

	err = c.session.AbortBatch(batch)
	switch {
	case err == nil:
		c.srv.warnRateLimited(noSubject, "aborted a batch, because a quiet enqueue of a member was refused",
			"batch", batch.String(), "peer", c.peer)
	case errors.Is(err, storage.ErrNotFound):
	default:
		c.end(drainAndClose)
	}
}
