package client

import (
	"bytes"
	"fmt"
	"io"
	"strconv"
)

const (
	maxBody   = 1 << 31  // the largest body length accepted in a reply
	maxBuffer = 64 << 10 // beyond this size, the input buffer grows only if unread data fills it
)

// stream is a connection with its two buffers.
type stream struct {
	conn io.ReadWriteCloser
	stop func() bool // detaches the context that would close conn; may be nil
	out  []byte      // requests that were not sent yet
	in   []byte      // in[readPos:writePos] was received and not read yet

	readPos, writePos int
}

func newStream(conn io.ReadWriteCloser) stream {
	const initialBufferSize = 2 << 10
	return stream{conn: conn, in: make([]byte, initialBufferSize)}
}

// Close closes the connection.
func (c *stream) Close() error {
	if c.stop != nil {
		c.stop()
	}
	return c.conn.Close()
}

// text appends a string to the buffered requests, and returns c for chaining.
func (c *stream) text(s string) *stream {
	c.out = append(c.out, s...)
	return c
}

// data appends bytes to the buffered requests, and returns c for chaining.
func (c *stream) data(b []byte) *stream {
	c.out = append(c.out, b...)
	return c
}

// number appends n in decimal to the buffered requests, and returns c for chaining.
func (c *stream) number(n int64) *stream {
	c.out = strconv.AppendInt(c.out, n, 10)
	return c
}

// Pending returns how many bytes Flush would send.
func (c *stream) Pending() int { return len(c.out) }

// Flush sends the buffered requests.
func (c *stream) Flush() error {
	_, err := c.conn.Write(c.out)
	c.out = c.out[:0]
	return err
}

// A ReplyError is a reply that the client did not expect. The connection is of no use afterwards.
type ReplyError struct{ Command, Reply string }

func (e *ReplyError) Error() string {
	return fmt.Sprintf("%s: unexpected reply %q", e.Command, e.Reply)
}

// replyError returns the error for an unexpected reply to command. It quotes only the start of a long reply.
func replyError(command string, line []byte) error {
	const maxQuotedBytes = 120
	excerpt := line[:min(len(line), maxQuotedBytes)]
	return &ReplyError{Command: command, Reply: string(bytes.TrimSpace(excerpt))}
}

// readLine returns the next line without its end. It is valid until the next read.
func (c *stream) readLine() ([]byte, error) {
	searched := 0 // unread bytes that are known to hold no newline
	for {
		unread := c.in[c.readPos:c.writePos]
		if i := bytes.IndexByte(unread[searched:], '\n'); i >= 0 {
			lineLength := searched + i
			c.readPos += lineLength + 1
			return bytes.TrimSuffix(unread[:lineLength], []byte("\r")), nil
		}

		searched = len(unread)
		if err := c.fill(); err != nil {
			return nil, err
		}
	}
}

// expect reads a line that must start with prefix, and returns the rest. command names the request in errors.
func (c *stream) expect(command, prefix string) ([]byte, error) {
	line, err := c.readLine()
	if err != nil {
		return nil, err
	}

	rest, ok := bytes.CutPrefix(line, []byte(prefix))
	if !ok {
		return nil, replyError(command, line)
	}
	return rest, nil
}

// readBody reads a body of the given length and the terminator that must follow it. It returns the body, which is valid
// until the next read.
func (c *stream) readBody(command string, length int64, terminator string) ([]byte, error) {
	if length < 0 || length > maxBody {
		return nil, replyError(command, []byte("a length out of range"))
	}

	needed := int(length) + len(terminator)
	for c.writePos-c.readPos < needed {
		if err := c.fill(); err != nil {
			return nil, err
		}
	}

	bodyEnd := c.readPos + int(length)
	body := c.in[c.readPos:bodyEnd:bodyEnd] // capped, so that an append cannot overwrite unread input
	tail := c.in[bodyEnd : bodyEnd+len(terminator)]
	c.readPos += needed

	if string(tail) != terminator {
		return nil, replyError(command, tail)
	}
	return body, nil
}

// fill reads from the connection once, and adds the bytes to the unread input, c.in[c.readPos:c.writePos].
func (c *stream) fill() error {
	if c.readPos == c.writePos { // All input has been read, so reuse the buffer from its start.
		c.readPos = 0
		c.writePos = 0
	}
	if c.writePos == len(c.in) {
		c.makeRoom()
	}

	received, err := c.conn.Read(c.in[c.writePos:])
	c.writePos += received
	if received > 0 {
		return nil
	}

	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}

// makeRoom moves the unread input to the front of the buffer. It also doubles the buffer if that is still small, or if
// moving would free nothing.
func (c *stream) makeRoom() {
	buf := c.in
	if c.readPos == 0 || len(buf) < maxBuffer {
		buf = make([]byte, 2*len(buf))
	}

	c.writePos = copy(buf, c.in[c.readPos:c.writePos])
	c.readPos = 0
	c.in = buf
}

// parseNumber parses a decimal number after an optional space, and returns the remaining bytes. number is -1 if there
// is none.
func parseNumber(text []byte) (number int64, rest []byte) {
	start := 0
	if len(text) > 0 && text[0] == ' ' {
		start = 1
	}

	const maxDigits = 18 // more could overflow an int64
	end := start
	for end < len(text) && end < start+maxDigits {
		digit := text[end]
		if digit < '0' || digit > '9' {
			break
		}

		number = number*10 + int64(digit-'0')
		end++
	}

	if end == start {
		return -1, text
	}
	return number, text[end:]
}
