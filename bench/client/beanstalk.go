package client

import (
	"bytes"
	"time"
)

// beanstalk speaks beanstalkd's protocol: a key is a tube, a message a job.
type beanstalk struct {
	stream
	using, watching []byte      // tubes
	reservedIDs     fifo[int64] // ids of the jobs that are reserved
}

// fifo is a queue of a connection's outstanding items. Append to items to push. It reuses its memory once it is empty.
type fifo[T any] struct {
	items []T
	from  int
}

// pop removes and returns the oldest item. ok is false if there is none.
func (f *fifo[T]) pop() (first T, ok bool) {
	if f.from == len(f.items) {
		return first, false
	}

	first = f.items[f.from]
	f.from++

	if f.from == len(f.items) { // It is empty now, so reuse the slice from its start.
		f.items = f.items[:0]
		f.from = 0
	}
	return first, true
}

// AppendSet buffers a put into the tube (queue) named key, with priority 0, no delay and an hour to run.
func (c *beanstalk) AppendSet(key []byte, _ uint32, body []byte) {
	if !bytes.Equal(key, c.using) {
		c.text("use ").data(key).text("\r\n")
		c.using = append(c.using[:0], key...)
	}

	c.text("put 0 0 3600 ").number(int64(len(body))).text("\r\n")
	c.data(body).text("\r\n")
}

// AppendGet buffers a reserve from the tube (queue) named key.
func (c *beanstalk) AppendGet(key []byte, wait time.Duration) {
	// Watch only this tube. A new connection starts out watching "default".
	if !bytes.Equal(key, c.watching) {
		c.text("watch ").data(key).text("\r\nignore ")
		if c.watching == nil {
			c.text("default\r\n")
		} else {
			c.data(c.watching).text("\r\n")
		}
		c.watching = append(c.watching[:0], key...)
	}

	waitSeconds := int64((wait + time.Second - 1) / time.Second) // rounded up
	c.text("reserve-with-timeout ").number(waitSeconds).text("\r\n")
}

// AppendDelete buffers a delete of the oldest reserved job. If there is none, it names job 0, which never exists.
func (c *beanstalk) AppendDelete([]byte) {
	id, _ := c.reservedIDs.pop()
	c.text("delete ").number(id).text("\r\n")
}

// reply reads the next response line, skipping the responses to use, watch and ignore.
func (c *beanstalk) reply() ([]byte, error) {
	for {
		line, err := c.readLine()
		if err != nil {
			return line, err
		}

		isTubeChange := bytes.HasPrefix(line, []byte("USING ")) || bytes.HasPrefix(line, []byte("WATCHING "))
		if !isTubeChange {
			return line, nil
		}
	}
}

// ReadStored reads the response to a put, and returns an error unless the job was inserted.
func (c *beanstalk) ReadStored() error {
	line, err := c.reply()
	if err != nil {
		return err
	}

	if !bytes.HasPrefix(line, []byte("INSERTED ")) {
		return replyError("put", line)
	}
	return nil
}

// ReadValue reads the response to a reserve: "RESERVED <id> <bytes>", followed by the body. It keeps the job's ID for
// the later delete. The body is nil if the reserve timed out.
func (c *beanstalk) ReadValue() (body []byte, flags uint32, err error) {
	line, err := c.reply()
	if err != nil || string(line) == "TIMED_OUT" {
		return nil, 0, err
	}

	rest, isReserved := bytes.CutPrefix(line, []byte("RESERVED "))
	if !isReserved {
		return nil, 0, replyError("reserve", line)
	}

	id, rest := parseNumber(rest)
	size, rest := parseNumber(rest)
	hasBothNumbers := id >= 0 && size >= 0
	if !hasBothNumbers || len(rest) != 0 {
		return nil, 0, replyError("reserve", line)
	}

	c.reservedIDs.items = append(c.reservedIDs.items, id)
	body, err = c.readBody("reserve", size, "\r\n")
	return body, 0, err
}

// ReadDeleted reads the response to a delete, and reports whether the job was found.
func (c *beanstalk) ReadDeleted() (bool, error) {
	line, err := c.reply()
	if err != nil {
		return false, err
	}

	switch string(line) {
	case "DELETED":
		return true, nil
	case "NOT_FOUND":
		return false, nil
	}
	return false, replyError("delete", line)
}

// Count returns the sum of the jobs in all states.
func (c *beanstalk) Count() (sum int64, err error) {
	text, err := c.statsText()
	if err != nil {
		return 0, err
	}

	for _, state := range []string{"ready", "reserved", "delayed", "buried"} {
		_, rest, ok := bytes.Cut(text, []byte("\ncurrent-jobs-"+state+":"))
		if !ok {
			continue
		}

		if jobs, _ := parseNumber(rest); jobs > 0 {
			sum += jobs
		}
	}
	return sum, nil
}

// statsText requests the server's statistics, which are lines such as "current-jobs-ready: 12".
func (c *beanstalk) statsText() ([]byte, error) {
	c.text("stats\r\n")
	if err := c.Flush(); err != nil {
		return nil, err
	}

	// The reply is "OK LENGTH", followed by the text.
	rest, err := c.expect("stats", "OK ")
	if err != nil {
		return nil, err
	}

	length, _ := parseNumber(rest)
	return c.readBody("stats", length, "\r\n")
}
