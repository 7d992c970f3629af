package client

import (
	"context"
	"time"
)

// Roaming is a connection to qserver that moves to the next address after an error. Only one goroutine may use it at a
// time.
type Roaming struct {
	Conn
	Addresses []string
	Next      int // rotates through Addresses
}

// Try connects if necessary, calls request and reports whether both succeeded. After a failure it disconnects and
// pauses briefly, and the next call connects to the next address.
func (c *Roaming) Try(ctx context.Context, request func() error) bool {
	var err error
	if !c.isConnected() {
		c.Next++
		address := c.Addresses[c.Next%len(c.Addresses)]
		c.Conn, err = Dial(ctx, "queue", address)
	}

	connected := err == nil
	if connected && request() == nil {
		return true
	}

	c.Disconnect()
	time.Sleep(20 * time.Millisecond)
	return false
}

func (c *Roaming) isConnected() bool { return c.Conn.Protocol != nil }

// Memcache returns the current connection, for a request passed to Try.
func (c *Roaming) Memcache() *Memcache { return c.Protocol.(*Memcache) }

// Ack repeats an ack until a server responds or ctx is done. It returns true only if the first attempt failed and a
// later one deleted the job.
func (c *Roaming) Ack(ctx context.Context, key []byte, receipt int64) (deletedOnRetry bool) {
	var deleted, retried bool
	sendAck := func() (err error) {
		deleted, err = c.Memcache().Ack(key, receipt)
		return err
	}

	for ctx.Err() == nil {
		if c.Try(ctx, sendAck) {
			break
		}
		retried = true
	}
	return retried && deleted
}

// Disconnect closes the current connection, if any.
func (c *Roaming) Disconnect() {
	if c.isConnected() {
		c.Close()
		c.Protocol = nil
	}
}
