package memcache

import (
	"encoding/json"
	"errors"

	"qserver/access"
	"qserver/protocol/memcache/wire"
	"qserver/storage"
	"qserver/storage/settings"
)

// setJobOptions copies the key's message group, group limit and job key to req.
func setJobOptions(req *storage.PutRequest, key *wire.Key) (err error) {
	req.Group = key.Group()
	req.Key = key.JobKey()
	if key.Options&wire.OptGroupLimit == 0 {
		return nil
	}

	req.GroupLimit, err = settings.ParseGroupLimit(key.GroupLimit())
	if err != nil {
		return wire.InvalidValue("group_limit", err.Error())
	}
	return nil
}

// clientResendsInOrder reports whether the command is an enqueue that its client resends after a temporary error, and
// that later ones must not overtake. The server cannot tell where a pipeline ends, so only closing the connection
// prevents that.
//
// The client packages enqueue with ms and a dedup ID, and reconnect after such an error anyway. Other clients may need
// their connection.
func (c *conn) clientResendsInOrder() bool {
	if c.cmd.Protocol != wire.MetaText {
		return false
	}

	hasDedupID := c.cmd.Key.Options&wire.OptDedup != 0
	hasGroupOrJobKey := c.cmd.Key.Options&wire.JobOptions != 0
	return hasDedupID && hasGroupOrJobKey
}

// checkReplace validates the options of a replace command. If it has any, they must include key=, which names the job
// to replace.
func checkReplace(key *wire.Key) error {
	switch {
	case key.NamesCallback(), key.Joins():
		return wire.OptionError("replace cannot open or join a batch; use add or set")
	case !key.HasOptions(), key.Options&wire.OptKey != 0: // jobs, or jobs/key=a
		return nil
	case key.Options&wire.JobOptions != 0: // jobs/group=g gets a fixed error text
		return wire.ErrReplace
	}
	return key.Refuse(key.Options, "needs key= in a replace") // jobs/delay=5 gets an error that names the option
}

// cancel handles `delete QUEUE/key=K`, which cancels the waiting job with that key, or with the option running
// any job. If it returns false, it has replied with the error.
func (c *conn) cancel() bool {
	if err := c.checkPermission(access.Put); err != nil {
		c.rejectCommand(err)
		return false
	}

	cancel := c.session.Cancel
	if c.cmd.Key.CancelsRunning() {
		cancel = c.session.CancelLive
	}

	if _, err := cancel(c.cmd.Key.Name, c.cmd.Key.JobKey()); err != nil {
		c.counts[deleteMisses]++
		c.replyStoreError(err)
		return false
	}

	c.counts[deleteHits]++
	return true
}

// keyDescription is the response to `get QUEUE/key=K/info`.
type keyDescription struct {
	ID    uint64 `json:"id"`
	Key   string `json:"key"`
	State string `json:"state"`
	Due   int64  `json:"due_ms,omitempty"` // only of a delayed message
}

// keyInfo handles `get QUEUE/key=K/info`. It returns a pseudo-message whose body describes the job with the key K in
// JSON. The result has no receipt, since the job may be another worker's.
func (c *conn) keyInfo(queueKey *wire.Key) (reply storage.Delivery, found bool, err error) {
	jobKey := queueKey.JobKey()
	info, err := c.session.KeyInfo(queueKey.Name, jobKey)
	if errors.Is(err, storage.ErrNotFound) {
		return reply, false, nil
	}
	if err != nil {
		return reply, false, err
	}

	about := keyDescription{ID: info.ID, Key: jobKey, State: info.State.String()}
	if info.State == storage.Delayed {
		about.Due = info.Due.UnixMilli()
	}

	reply.Body, err = json.Marshal(about)
	return reply, err == nil, err
}
