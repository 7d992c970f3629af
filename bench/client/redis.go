package client

import (
	"net"
	"strconv"
	"time"
)

// redis speaks RESP to a list that is used as a reliable queue: LPUSH stores, LMOVE takes into a list of what this
// connection holds, and LREM removes from there.
type redis struct {
	stream
	name          []byte       // scratch buffer of appendHeldListName
	unackedBodies fifo[[]byte] // bodies that were taken and not deleted
}

// appendArgument buffers one argument of a command as a Redis bulk string, such as "$5\r\nhello\r\n".
func (c *redis) appendArgument(value []byte) {
	c.text("$").number(int64(len(value))).text("\r\n")
	c.data(value).text("\r\n")
}

// appendHeldListName buffers the name of the list with this connection's unacked messages: key, ":held" and the local TCP port.
func (c *redis) appendHeldListName(key []byte) {
	c.name = append(c.name[:0], key...)
	c.name = append(c.name, ":held"...)

	if conn, ok := c.conn.(net.Conn); ok {
		if local, ok := conn.LocalAddr().(*net.TCPAddr); ok {
			c.name = strconv.AppendInt(c.name, int64(local.Port), 10)
		}
	}

	c.appendArgument(c.name)
}

// AppendSet buffers "LPUSH key body".
func (c *redis) AppendSet(key []byte, _ uint32, body []byte) {
	c.text("*3\r\n$5\r\nLPUSH\r\n")
	c.appendArgument(key)
	c.appendArgument(body)
}

// AppendGet buffers "LMOVE key held RIGHT LEFT", which moves the oldest message to this connection's list of unacked
// ones. If wait is positive, it uses the blocking BLMOVE.
func (c *redis) AppendGet(key []byte, wait time.Duration) {
	if wait > 0 {
		c.text("*6\r\n$6\r\nBLMOVE\r\n")
	} else {
		c.text("*5\r\n$5\r\nLMOVE\r\n")
	}

	c.appendArgument(key)
	c.appendHeldListName(key)
	c.text("$5\r\nRIGHT\r\n$4\r\nLEFT\r\n")

	if wait > 0 {
		timeoutSeconds := strconv.AppendFloat(nil, wait.Seconds(), 'f', 3, 64)
		c.appendArgument(timeoutSeconds)
	}
}

// AppendDelete buffers an LREM of the oldest unacked body. It searches from the tail of the list, where that body is.
func (c *redis) AppendDelete(key []byte) {
	c.text("*4\r\n$4\r\nLREM\r\n")
	c.appendHeldListName(key)
	c.text("$2\r\n-1\r\n")

	body, _ := c.unackedBodies.pop()
	c.appendArgument(body)
}

// readNumberReply reads a line with the RESP type byte sign and a number, such as ":1". It returns -1 for a null reply.
// The sign '*' precedes the length of an array, '$' that of a string, and ':' an integer.
func (c *redis) readNumberReply(command string, sign byte) (int64, error) {
	line, err := c.readLine()
	if err != nil {
		return -1, err
	}

	isNull := string(line) == "$-1" || string(line) == "*-1"
	if isNull {
		return -1, nil
	}
	if len(line) <= 1 || line[0] != sign {
		return 0, replyError(command, line)
	}

	number, rest := parseNumber(line[1:])
	if number < 0 || len(rest) != 0 {
		return 0, replyError(command, line)
	}
	return number, nil
}

// ReadStored reads the integer reply to an enqueue, and discards its value.
func (c *redis) ReadStored() error {
	_, err := c.readNumberReply("LPUSH", ':')
	return err
}

// ReadDeleted reads the reply to an ack, and reports whether it removed a message.
func (c *redis) ReadDeleted() (bool, error) {
	removed, err := c.readNumberReply("LREM", ':')
	return removed == 1, err
}

// ReadValue reads the response to a get. The body is nil if the queue was empty. It keeps a copy of the body, because
// the ack, an LREM, identifies the message by its content.
func (c *redis) ReadValue() (body []byte, flags uint32, err error) {
	length, err := c.readNumberReply("LMOVE", '$')
	if err != nil || length < 0 {
		return nil, 0, err
	}

	if body, err = c.readBody("LMOVE", length, "\r\n"); err != nil {
		return nil, 0, err
	}

	c.rememberUnacked(body)
	return body, 0, nil
}

// rememberUnacked appends a copy of body to c.unackedBodies.
func (c *redis) rememberUnacked(body []byte) {
	bodies := c.unackedBodies.items

	// To save an allocation, reuse the buffer that an acked body may have left just beyond the end of the slice.
	var buffer []byte
	if spare := bodies[len(bodies):cap(bodies)]; len(spare) > 0 {
		buffer = spare[0][:0]
	}

	buffer = append(buffer, body...)
	c.unackedBodies.items = append(bodies, buffer)
}

// Count returns the sum of the lengths of all lists.
func (c *redis) Count() (sum int64, err error) {
	lists, err := c.requestKeys()
	if err != nil {
		return 0, err
	}
	if lists <= 0 {
		return 0, nil
	}

	// Pipeline an LLEN for each key.
	for range lists {
		name, err := c.readBulk("KEYS")
		if err != nil {
			return 0, err
		}

		c.text("*2\r\n$4\r\nLLEN\r\n")
		c.appendArgument(name)
	}
	if err := c.Flush(); err != nil {
		return 0, err
	}

	return c.sumLengths(lists)
}

// requestKeys sends "KEYS *", and returns the number of names that the caller must read.
func (c *redis) requestKeys() (int64, error) {
	c.text("*2\r\n$4\r\nKEYS\r\n$1\r\n*\r\n")
	if err := c.Flush(); err != nil {
		return 0, err
	}
	return c.readNumberReply("KEYS", '*')
}

// readBulk reads one string of the reply to command. It is valid until the next read.
func (c *redis) readBulk(command string) ([]byte, error) {
	length, err := c.readNumberReply(command, '$')
	if err != nil {
		return nil, err
	}
	return c.readBody(command, length, "\r\n")
}

// sumLengths reads the reply to an LLEN for each of the lists, and adds them up.
func (c *redis) sumLengths(lists int64) (sum int64, err error) {
	for range lists {
		length, err := c.readNumberReply("LLEN", ':')
		if err != nil {
			return 0, err
		}
		sum += length
	}
	return sum, nil
}
