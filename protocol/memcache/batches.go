package memcache

import (
	"encoding/json"
	"errors"
	"fmt"

	"qserver/access"
	"qserver/protocol/memcache/wire"
	"qserver/storage"
)

// batchOf returns the batch that a key names with callback=.
func batchOf(key *wire.Key) storage.BatchName {
	return storage.BatchName{Queue: string(key.Name), Name: key.Callback()}
}

// openBatch handles `add QUEUE/callback=NAME`. If it returns false, it has replied with the error.
func (c *conn) openBatch(callback *storage.PutRequest) bool {
	defer c.auditActivation("a batch")()

	key := &c.cmd.Key
	err := c.session.OpenBatch(batchOf(key), *callback, key.Idle())
	return c.checkStoreResult(err)
}

// closeOrAbortBatch handles `delete QUEUE/callback=NAME/close`, `…/abort` and `…/cancel`. If it returns false, it has
// replied with the error.
func (c *conn) closeOrAbortBatch() bool {
	if err := c.checkPermission(access.Put); err != nil {
		c.rejectCommand(err)
		return false
	}

	end := c.session.CloseBatch
	if c.cmd.Key.Options&wire.OptAbort != 0 {
		end = c.session.AbortBatch
	} else if c.cmd.Key.CancelsBatch() {
		end = c.cancelBatch
	}

	if err := end(batchOf(&c.cmd.Key)); err != nil {
		c.counts[deleteMisses]++
		if partial, ok := errors.AsType[partialCancelError](err); ok {
			c.counts[cmdDenied]++
			c.replyPartialCancel(partial)
		} else {
			c.replyStoreError(err)
		}
		return false
	}

	c.counts[deleteHits]++
	return true
}

// cancelBatch cancels a batch. It returns a partialCancelError if the user may not clear all of its queues.
func (c *conn) cancelBatch(name storage.BatchName) error {
	c.prepareToBlock()
	permissions := c.permissions.Load()
	result, err := c.session.CancelBatch(name, 0 /* id */, permissions.MayCancelMembers)
	if err == nil && len(result.Spared) > 0 {
		err = partialCancelError{user: c.user.Name, queues: result.Spared}
	}

	if !errors.Is(err, storage.ErrNotFound) {
		c.auditChange(Change{
			Action:  "batch cancel",
			Queue:   name.Queue,
			Detail:  fmt.Sprintf("%s, %d pending", name.Name, result.Pending),
			Err:     err,
			Routine: !permissions.MaySome(access.Maintain),
		})
	}
	return err
}

// partialCancelError names the queues in which a user may not cancel the members of a batch.
type partialCancelError struct {
	user   string
	queues []string
}

// Error names only as many queues as fit the line buffers of clients.
func (e partialCancelError) Error() string {
	const maxListBytes = 300
	list := printable(e.queues[0])
	for i, name := range e.queues[1:] {
		if len(list) > maxListBytes {
			list += fmt.Sprintf(" and %d more", len(e.queues)-1-i)
			break
		}
		list += ", " + printable(name)
	}

	return fmt.Sprintf("batch canceled in part: user %s lacks the right put, take or maintain for the members in %s",
		printable(e.user), list)
}

func (c *conn) replyPartialCancel(err partialCancelError) {
	if c.cmd.Protocol == wire.Binary {
		c.replyBinaryError(wire.StatusNotAllowed, err.Error())
		return
	}
	c.replyClientError(err)
}

// showBatch handles `get QUEUE/callback=NAME/info` and `…/peek`. It returns a pseudo-message with the batch's status in
// JSON, or with its callback.
func (c *conn) showBatch(key *wire.Key) (reply storage.Delivery, found bool, err error) {
	info, err := c.session.Batch(batchOf(key))
	if errors.Is(err, storage.ErrNotFound) {
		return reply, false, nil
	}
	if err != nil {
		return reply, false, err
	}

	if key.Options&wire.OptPeek != 0 {
		return storage.Delivery{Body: info.Body, Flags: info.Flags}, true, nil
	}
	reply.Body, err = json.Marshal(storage.BatchStatusToJSON(&info.BatchStatus))
	return reply, err == nil, err
}
