package memcache

import (
	"errors"
	"fmt"

	"qserver/access"
	"qserver/protocol/memcache/wire"
	"qserver/storage"
)

// flushAll purges every queue, if that is allowed.
func (c *conn) flushAll() {
	err := c.cmd.ParseFlushAll() // first, because noreply also applies to a refusal
	if !c.checkFlushAllowed() {
		return // it has replied with the error
	}
	if err != nil {
		c.rejectCommand(err)
		return
	}

	if ok := c.purgeAll(); ok { // otherwise it has replied with the error
		c.replyText(wire.OK)
	}
}

// checkFlushAllowed reports whether flush_all is allowed. If not, it has replied with the error.
func (c *conn) checkFlushAllowed() bool {
	if c.srv.AllowFlushAll {
		return true
	}

	c.srv.warnRateLimited(c.host(), "flush_all refused", "peer", c.peer)
	if c.cmd.Protocol == wire.Binary {
		c.replyBinaryError(wire.StatusNotAllowed, "flush_all not allowed")
	} else {
		c.replyTextError(wire.NoFlush)
	}
	return false
}

// purgeAll checks the permission, commits the connection's earlier commands and purges every queue. It may block. If it
// returns false, it has replied with the error.
func (c *conn) purgeAll() bool {
	if err := c.checkGlobalPermission(access.Manage); err != nil {
		c.rejectCommand(err)
		return false
	}

	c.counts[cmdFlush]++
	if !c.commit() {
		return false
	}

	c.prepareToBlock()
	count, err := c.srv.Store.PurgeAll()

	// A failed purge is audited too.
	detail := fmt.Sprintf("%d in all queues", count)
	c.audit("purge", nil, detail, err)
	if err != nil {
		c.replyStoreError(err)
		return false
	}
	return true
}

// flushQueue handles Kestrel's `flush QUEUE`, which purges one queue.
func (c *conn) flushQueue() {
	err := c.cmd.ParseFlush(c.srv.NoKeyOptions)
	if err == nil {
		err = c.checkPermission(access.Maintain)
	}

	// "Flushing is disabled" takes precedence over every error but a missing queue name.
	if namesQueue := err != wire.ErrUnknown; namesQueue {
		if !c.checkFlushAllowed() {
			return // it has replied with the error
		}
	}
	if err != nil {
		c.rejectCommand(err)
		return
	}

	if _, ok := c.purgeQueue(); ok {
		c.replyText(wire.End)
	}
}

// purgeByIncr handles `incr QUEUE/purge 1`. It empties the queue and returns the number of messages removed. If ok is
// false, it has replied with the error.
func (c *conn) purgeByIncr() (count int, ok bool) {
	if err := c.checkPermission(access.Maintain); err != nil {
		c.rejectCommand(err)
		return 0, false
	}

	if c.cmd.Delta != 1 { // unlike kick's delta, this one does not limit the number of messages
		err := wire.InvalidValue("purge", "expected a delta of 1, which empties the whole queue")
		c.rejectCommand(err)
		return 0, false
	}

	// Without accounts every client has the permission, so the operator must have allowed flushing.
	if c.srv.Accounts == nil && !c.checkFlushAllowed() {
		return 0, false
	}

	return c.purgeQueue()
}

// purgeQueue purges the key's queue and returns the number of messages removed. It may block, and the caller must have
// checked the permission. If ok is false, it has replied with the error.
func (c *conn) purgeQueue() (count int, ok bool) {
	c.counts[cmdFlush]++
	if !c.commit() {
		return 0, false
	}

	c.prepareToBlock()
	const anyCount = -1 // purge however many messages the queue has
	purged, err := c.srv.Store.PurgeExpected(c.cmd.Key.Name, anyCount)
	if errors.Is(err, storage.ErrNotFound) {
		return 0, c.checkStoreResult(c.session.PrepareChange()) // a deposed leader may not know the queue
	}

	detail := fmt.Sprintf("%d ready, %d delayed, %d reserved", purged.Ready, purged.Delayed, purged.Reserved)
	c.audit("purge", c.cmd.Key.Name, detail, err)

	count = int(purged.Ready + purged.Delayed + purged.Reserved)
	if err != nil {
		c.replyStoreError(err)
		return count, false
	}
	return count, true
}

// deleteDead handles `delete QUEUE/dead=ID`, already parsed into c.cmd.Key. It checks the permission, commits the
// connection's earlier commands and deletes one dead letter. It may block. If it returns true, the caller replies;
// otherwise deleteDead has replied with the error or "not found".
func (c *conn) deleteDead() bool {
	key := &c.cmd.Key
	if err := c.checkPermission(access.Maintain); err != nil {
		c.rejectCommand(err)
		return false
	}

	// A receipt or a release applies only to reserved messages. The meta flag I, which asks for a release, has by now
	// been added to key.Options.
	hasOtherOptions := key.Options != wire.OptDead || key.Receipt != 0
	if hasOtherOptions {
		err := key.Refuse(wire.OptDead, "cannot be combined with a receipt or the flag I") // only builds the error
		c.rejectCommand(err)
		return false
	}

	if !c.commit() {
		return false
	}

	err := c.session.DeleteDead(key.Name, key.DeadID)
	if errors.Is(err, storage.ErrNotFound) {
		c.counts[deleteMisses]++
		c.replyNoEffect(wire.NotFound)
		return false
	}

	if err == nil {
		c.counts[deleteHits]++
	}

	// A failed deletion is audited too.
	detail := fmt.Sprintf("dead letter %d", key.DeadID)
	c.audit("delete", key.Name, detail, err)
	if err != nil {
		c.replyStoreError(err)
		return false
	}
	return true
}
