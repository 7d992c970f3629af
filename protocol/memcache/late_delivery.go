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

	slowBatch := c.batch.busy && time.Since(c.srv.started)-c.batch.began >= lateReply
	stalled := slowBatch || c.srv.Store.StalledRecently()
	if stalled && c.peerHungUp() {
		c.missedDelivery = true
	}
}
