package memcache

import (
	"bytes"
	"errors"

	"qserver/protocol/memcache/wire"
	"qserver/storage"
)

// nameWorker runs `set QUEUE/setname`, whose body is the connection's name. A value in the key, as in setname=NAME,
// overrides the body. The hint in `ms QUEUE/setname 5 Pwaiting=database` says why the worker takes no jobs from QUEUE,
// and a command without it withdraws that. If nameWorker returns false, it has replied with the error.
func (c *conn) nameWorker(body []byte) bool {
	if _, name, ok := bytes.Cut(c.cmd.Key.Raw, []byte("/setname=")); ok { // for libraries that serialize every body
		body = name
	}

	err := c.session.SetName(string(body))
	if errors.Is(err, storage.ErrWorkerName) {
		invalidName := wire.InvalidValue("setname", err.Error())
		c.rejectCommand(invalidName)
		return false
	}
	if err != nil {
		c.replyStoreError(err)
		return false
	}

	store, _ := c.listedHint("waiting")
	c.session.SetStoreWait(c.cmd.Key.Name, string(store))
	return true
}
