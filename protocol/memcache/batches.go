package memcache

import (
	"encoding/json"
	"errors"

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
	key := &c.cmd.Key
	err := c.session.OpenBatch(batchOf(key), *callback, key.Idle())
	return c.checkStoreResult(err)
}

// closeOrAbortBatch handles `delete QUEUE/callback=NAME/close` and `…/abort`. If it returns false, it has replied with
// the error.
func (c *conn) closeOrAbortBatch() bool {
	if err := c.checkPermission(access.Put); err != nil {
		c.rejectCommand(err)
		return false
	}

	end := c.session.CloseBatch
	if c.cmd.Key.Options&wire.OptAbort != 0 {
		end = c.session.AbortBatch
	}

	if err := end(batchOf(&c.cmd.Key)); err != nil {
		c.counts[deleteMisses]++
		c.replyStoreError(err)
		return false
	}

	c.counts[deleteHits]++
	return true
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
