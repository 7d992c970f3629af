package client

import "time"

// Leased is a message under a lease. Body is nil if there was none, and valid until the next read.
type Leased struct {
	Body    []byte
	Flags   uint32
	Receipt int64
}

// Lease reserves a message of the queue key for the duration lease, rounded down to seconds. If none arrives within
// wait, the result's Body is nil. Only qserver supports it.
func (c *Memcache) Lease(key []byte, wait, lease time.Duration) (m Leased, err error) {
	c.text("gets ").data(key).text("/t=").number(wait.Milliseconds()).text("/lease=").number(int64(lease / time.Second)).text("\r\n")
	if err := c.Flush(); err != nil {
		return m, err
	}

	line, err := c.readLine()
	if err != nil {
		return m, err
	}
	if string(line) == "END" {
		return m, nil
	}

	flags, length, rest, ok := cutValueHeader(line)
	receipt, rest := parseNumber(rest)
	if !ok || receipt < 0 || len(rest) != 0 {
		return m, replyError("gets", line)
	}

	body, err := c.readBody("gets", length, "\r\nEND\r\n")
	return Leased{body, flags, receipt}, err
}

// Ack deletes a message by its receipt. It returns false if that delivery is over.
func (c *Memcache) Ack(key []byte, receipt int64) (bool, error) {
	c.text("delete ").data(key).text("/id=").number(receipt).text("\r\n")
	if err := c.Flush(); err != nil {
		return false, err
	}
	return c.ReadDeleted()
}
