package memcache

import (
	"bytes"
	"fmt"

	"qserver/storage"
)

// retryInPlace handles a cas with error=, with which a framework retries the job that it is running. data is the error
// text, followed by the job's new body.
func (c *conn) retryInPlace(data []byte) error {
	key := &c.cmd.Key
	errorLength := key.ErrorLength()
	if errorLength > len(data) {
		return fmt.Errorf("%w: error is %d, but the data has only %d bytes", storage.ErrBadOption, errorLength, len(data))
	}

	reason, body := data[:errorLength], data[errorLength:]
	if len(reason) > len(body)/8 {
		body = bytes.Clone(body) // the store keeps the body, but does not count the memory in front of it
	}

	req := storage.PutRequest{
		Body:     body,
		Flags:    c.cmd.Flags,
		Expire:   c.expiry(c.cmd.Exptime),
		Delay:    key.Delay,
		Priority: key.Priority,
	}
	c.markUnsetOptions(&req)

	key.Receipt = c.cmd.CAS // where reportRunTime looks for it
	c.reportRunTime()
	return c.session.RetryInPlace(key.Name, c.cmd.CAS, req, reason)
}
