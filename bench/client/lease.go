package client

import "time"

// Leased is a message under a lease. Body is nil if there was none, and valid until the next read.
type Leased struct {
	Body    []byte
	Flags   uint32
	Receipt int64
}

// Lease reserves a message of the queue key for the duration lease, rounded down to seconds. If none arrives within
// wait, the result's Body is nil. Only qserver supports it. For example:
//
//	request: gets jobs/t=1000/lease=20
//	reply:   VALUE <key> <flags> <length> <receipt>, the body and END, each on its own line; or only END
func (c *Memcache) Lease(key []byte, wait, lease time.Duration) (msg Leased, err error) {
	c.text("gets ").data(key)
	c.text("/t=").number(wait.Milliseconds())
	c.text("/lease=").number(int64(lease / time.Second))
	c.text("\r\n")
	if err := c.Flush(); err != nil {
		return msg, err
	}

	line, err := c.readLine()
	if err != nil {
		return msg, err
	}
	if string(line) == "END" {
		return msg, nil
	}

	flags, length, rest, ok := cutValueHeader(line)
	if !ok {
		return msg, replyError("gets", line)
	}

	receipt, rest := parseNumber(rest) // -1 if there is no number
	if receipt < 0 || len(rest) != 0 {
		return msg, replyError("gets", line)
	}

	body, err := c.readBody("gets", length, "\r\nEND\r\n")
	return Leased{Body: body, Flags: flags, Receipt: receipt}, err
}

// Ack deletes a message by its receipt. It returns false if that delivery is over.
func (c *Memcache) Ack(key []byte, receipt int64) (bool, error) {
	c.text("delete ").data(key).text("/id=").number(receipt).text("\r\n")
	if err := c.Flush(); err != nil {
		return false, err
	}
	return c.ReadDeleted()
}
