package memcache

import "time"

// lateReply is how long the server may take for a reply before that counts as a stall.
const lateReply = 300 * time.Millisecond

// checkLateDelivery notes whether the replies that are about to be sent deliver a message to a client that has hung up
// during a stall. Such a client has probably timed out, so closeSession counts no attempt.
//
// The replies are still sent, because a client that has closed only its sending side looks the same, as in
// `printf 'get jobs\r\n' | nc -N`. Without a stall, that is the likely case, and its attempts must count.
func (c *conn) checkLateDelivery() {
	if !c.delivering {
		return
	}
	c.delivering = false

	batchAge, storeStalled := c.measureStall()
	if (batchAge >= lateReply || storeStalled) && c.peerHungUp() {
		c.missedDelivery = true
	}
}

// measureStall returns how long the current commands have been running, and whether the store has stalled recently.
func (c *conn) measureStall() (batchAge time.Duration, storeStalled bool) {
	if c.srv.fakeStall != nil {
		return c.srv.fakeStall()
	}

	if c.batch.busy {
		batchAge = time.Since(c.srv.started) - c.batch.began
	}
	return batchAge, c.srv.Store.StalledRecently()
}
