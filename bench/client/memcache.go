package client

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"
	"time"
)

// Memcache speaks memcached's text protocol in one of its dialects.
type Memcache struct {
	stream
	plain   bool // Kyoto Tycoon's: keys have no options, and how long a get waits is the server's own setting
	kestrel bool // Kestrel's reliable reads, for Kestrel, Darner and Siberite: /open reserves and /close acks
}

// AppendSet buffers a set.
func (c *Memcache) AppendSet(key []byte, flags uint32, body []byte) {
	c.set(key, flags, 0, body, "\r\n")
}

// AppendSetTTL buffers a set of a message that expires within 30 days.
func (c *Memcache) AppendSetTTL(key []byte, ttl time.Duration, body []byte) {
	c.set(key, 0, int64(ttl/time.Second), body, "\r\n")
}

// AppendSetNoreply buffers a set that gets no reply.
func (c *Memcache) AppendSetNoreply(key []byte, flags uint32, body []byte) {
	c.set(key, flags, 0, body, " noreply\r\n")
}

// set buffers "set KEY FLAGS EXPTIME LENGTH" and the body. lineEnd finishes the first line, as in " noreply\r\n".
func (c *Memcache) set(key []byte, flags uint32, exptime int64, body []byte, lineEnd string) {
	c.text("set ").data(key)
	c.text(" ").number(int64(flags))
	c.text(" ").number(exptime)
	c.text(" ").number(int64(len(body)))
	c.text(lineEnd)

	c.data(body).text("\r\n")
}

// AppendGet buffers a get that reserves the next message. Kestrel needs the option "/open" for that.
func (c *Memcache) AppendGet(key []byte, wait time.Duration) {
	if c.kestrel {
		c.get(key, wait, "/open\r\n")
	} else {
		c.get(key, wait, "\r\n")
	}
}

// AppendNext buffers a get that acks what this connection holds and takes the next message.
func (c *Memcache) AppendNext(key []byte, wait time.Duration) { c.get(key, wait, "/close/open\r\n") }

// get buffers a request such as "get jobs/t=500". lineEnd holds any further key options and the line break.
func (c *Memcache) get(key []byte, wait time.Duration, lineEnd string) {
	c.text("get ").data(key)
	if wait > 0 && !c.plain {
		c.text("/t=").number(wait.Milliseconds())
	}
	c.text(lineEnd)
}

// AppendDelete buffers an ack of the reserved message: a delete, or for Kestrel a get with the option "/close".
func (c *Memcache) AppendDelete(key []byte) {
	if c.kestrel {
		c.get(key, 0, "/close\r\n")
	} else {
		c.text("delete ").data(key).text("\r\n")
	}
}

// Kick makes up to limit dead letters of a queue ready or, if it has none, delayed messages. It returns how many.
func (c *Memcache) Kick(key []byte, limit int64) (kicked int64, err error) {
	c.text("incr ").data(key).text("/kick ").number(limit).text("\r\n")
	if err := c.Flush(); err != nil {
		return 0, err
	}

	line, err := c.readLine()
	if err != nil {
		return 0, err
	}

	kicked, rest := parseNumber(line)
	if kicked < 0 || len(rest) != 0 {
		return 0, replyError("incr", line)
	}
	return kicked, nil
}

// ReadStored reads the reply of a set.
func (c *Memcache) ReadStored() error {
	_, err := c.expect("set", "STORED")
	return err
}

// ReadDeleted reads the reply to a delete, and returns false if there was nothing to delete. Kestrel replies END to a
// close even if nothing was open, so that always counts as deleted.
func (c *Memcache) ReadDeleted() (bool, error) {
	line, err := c.readLine()
	if err != nil {
		return false, err
	}

	switch {
	case string(line) == "DELETED", c.kestrel && string(line) == "END":
		return true, nil
	case string(line) == "NOT_FOUND":
		return false, nil
	}
	return false, replyError("delete", line)
}

// ReadValue reads the reply to a get, or the next value of a batch of meta commands. body is nil if the get found no
// message (END) or the batch has ended (MN). Otherwise it is valid until the next read.
func (c *Memcache) ReadValue() (body []byte, flags uint32, err error) {
	line, err := c.readLine()
	if err != nil {
		return nil, 0, err
	}
	if string(line) == "END" || string(line) == "MN" {
		return nil, 0, nil
	}

	if bytes.HasPrefix(line, []byte("VA ")) {
		return c.readMetaValue(line)
	}
	return c.readTextValue(line)
}

// readMetaValue reads the value that follows header, which is "VA LENGTH fFLAGS".
func (c *Memcache) readMetaValue(header []byte) ([]byte, uint32, error) {
	length, rest := parseNumber(header[len("VA "):])
	rest, hasFlags := bytes.CutPrefix(rest, []byte(" f"))
	flags, rest := parseNumber(rest)

	hasBothNumbers := length >= 0 && flags >= 0
	if !hasFlags || !hasBothNumbers || len(rest) != 0 {
		return nil, 0, replyError("get", header)
	}

	body, err := c.readBody("get", length, "\r\n")
	return body, uint32(flags), err
}

// readTextValue reads the value and the END that follow header, which is "VALUE KEY FLAGS LENGTH".
func (c *Memcache) readTextValue(header []byte) ([]byte, uint32, error) {
	flags, length, rest, ok := cutValueHeader(header)
	if !ok || len(rest) != 0 {
		return nil, 0, replyError("get", header)
	}

	body, err := c.readBody("get", length, "\r\nEND\r\n")
	return body, flags, err
}

// cutValueHeader parses "VALUE KEY FLAGS LENGTH" at the start of line, and also returns what follows it.
func cutValueHeader(line []byte) (flags uint32, length int64, rest []byte, ok bool) {
	rest, isValue := bytes.CutPrefix(line, []byte("VALUE "))
	keyEnd := bytes.IndexByte(rest, ' ')
	afterKey := rest[keyEnd+1:]

	rawFlags, rest := parseNumber(afterKey)
	length, rest = parseNumber(rest)
	hasBothNumbers := rawFlags >= 0 && length >= 0

	return uint32(rawFlags), length, rest, isValue && hasBothNumbers
}

// AppendMetaSet buffers a meta set that gets a reply only if it fails.
func (c *Memcache) AppendMetaSet(key []byte, flags uint32, body []byte) {
	c.text("ms ").data(key).text(" ").number(int64(len(body)))
	c.text(" q F").number(int64(flags)).text("\r\n") // q is for quiet, and F sets the flags
	c.data(body).text("\r\n")
}

// AppendMetaTake buffers a meta get and a delete of its message. The delete gets a reply only if it fails.
func (c *Memcache) AppendMetaTake(key []byte) {
	c.text("mg ").data(key).text(" v f q\r\nmd ").data(key).text(" q\r\n")
}

// FlushMeta sends a batch of meta commands. ReadValue returns its values, and nil at its end.
func (c *Memcache) FlushMeta() error {
	c.text("mn\r\n") // a no-op, whose reply "MN" marks the end of the batch
	return c.Flush()
}

// Version asks for the server's version. The reply says that the server has read all that was sent before.
func (c *Memcache) Version() (string, error) {
	c.text("version\r\n")
	if err := c.Flush(); err != nil {
		return "", err
	}

	version, err := c.expect("version", "VERSION ")
	return string(version), err
}

// Stats returns the lines of `stats` or, with a section, of `stats SECTION`, by name.
func (c *Memcache) Stats(section string) (map[string]string, error) {
	command := strings.TrimSpace("stats " + section)
	c.text(command).text("\r\n")
	if err := c.Flush(); err != nil {
		return nil, err
	}

	stats := make(map[string]string)
	for {
		line, err := c.readLine()
		if err != nil || string(line) == "END" {
			return stats, err
		}

		rest, ok := strings.CutPrefix(string(line), "STAT ")
		if !ok {
			return nil, replyError("stats", line)
		}

		name, value, _ := strings.Cut(rest, " ")
		stats[name] = value
	}
}

// Count returns the number of messages on the server: the statistic curr_items, or else the sum of queue_NAME_items.
func (c *Memcache) Count() (int64, error) {
	stats, err := c.Stats("")
	if err != nil {
		return 0, err
	}

	if items, ok := stats["curr_items"]; ok {
		return strconv.ParseInt(items, 10, 64)
	}

	var sum int64
	for name, value := range stats {
		isQueueLength := strings.HasPrefix(name, "queue_") && strings.HasSuffix(name, "_items")
		if !isQueueLength {
			continue
		}

		count, err := strconv.ParseInt(value, 10, 64)
		if err != nil {
			return 0, fmt.Errorf("stats: %s: %w", name, err)
		}
		sum += count
	}
	return sum, nil
}

// Exchange sends text or meta commands, and returns the lines of their responses joined by spaces. A SERVER_ERROR is an error.
func (c *Memcache) Exchange(request string) (string, error) {
	c.text(request).text("\r\n")
	if err := c.FlushMeta(); err != nil {
		return "", err
	}

	var lines []string
	for {
		line, err := c.readLine()
		if bytes.HasPrefix(line, []byte("SERVER_ERROR")) {
			err = replyError(request, line)
		}
		if err != nil || string(line) == "MN" { // FlushMeta makes the server end its responses with MN.
			return strings.Join(lines, " "), err
		}

		lines = append(lines, string(line))
	}
}
