package harness

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"testing"
	"time"
)

// Conn is a connection that speaks the text protocol. Methods that return no error fail the test, and require MustDial.
type Conn struct {
	net.Conn
	R       *bufio.Reader
	Receipt uint64 // of the last message from Take

	t     testing.TB
	renew bool // each request and response has its own deadline
}

// NewConn wraps a connection whose deadlines the caller sets.
func NewConn(netConn net.Conn) *Conn {
	const bufferSize = 64 << 10
	return &Conn{Conn: netConn, R: bufio.NewReaderSize(netConn, bufferSize)}
}

// Dial opens a connection on which each request and response may take up to Timeout.
func Dial(address string) (*Conn, error) {
	netConn, err := net.DialTimeout("tcp", address, Timeout)
	if err != nil {
		return nil, err
	}

	conn := NewConn(netConn)
	conn.renew = true
	conn.renewDeadline()
	return conn, nil
}

// MustDial opens a connection with [Dial], and closes it at the end of the test. An error fails the test.
func MustDial(t testing.TB, address string) *Conn {
	t.Helper()

	conn, err := Dial(address)
	if err != nil {
		t.Fatal(err)
	}

	conn.t = t
	t.Cleanup(func() { conn.Close() })
	return conn
}

// renewDeadline allows the next request or response to take Timeout, unless the caller sets the deadlines.
func (c *Conn) renewDeadline() {
	if c.renew {
		c.SetDeadline(time.Now().Add(Timeout))
	}
}

// Write sends b.
func (c *Conn) Write(b []byte) (int, error) {
	c.renewDeadline()
	return c.Conn.Write(b)
}

// Line reads one line, and returns it without its CRLF.
func (c *Conn) Line() (string, error) {
	c.renewDeadline()
	line, err := c.R.ReadString('\n')
	return strings.TrimSuffix(line, "\r\n"), err
}

// Count returns the number of messages in a queue.
func (c *Conn) Count(queue string) (int, error) {
	count, err := c.Stat(queue + "_items")
	return max(count, 0), err // Stat returns -1 for an unknown queue
}

// Stat returns a number from "stats queues", such as jobs_items, or -1 if there is none.
func (c *Conn) Stat(name string) (int, error) {
	if _, err := io.WriteString(c, "stats queues\r\n"); err != nil {
		return 0, err
	}

	value := -1
	for {
		line, err := c.Line()
		if err != nil || line == "END" {
			return value, err
		}

		text, found := strings.CutPrefix(line, "STAT queue_"+name+" ")
		if !found {
			continue
		}

		value, err = strconv.Atoi(text)
		if err != nil {
			return 0, err
		}
	}
}

// Value reads the reply to a get of one key. ok is false for a miss, which is only the line END. A hit has this form,
// with a receipt only after a gets:
//
//	VALUE key flags size [receipt]
//	body
//	END
func (c *Conn) Value() (body string, receipt uint64, ok bool, err error) {
	header, err := c.Line()
	if err != nil || header == "END" {
		return "", 0, false, err
	}

	const sizeField, receiptField = 3, 4
	fields := strings.Fields(header)
	if len(fields) <= sizeField || fields[0] != "VALUE" {
		return "", 0, false, fmt.Errorf("answer to get: %q", header)
	}
	size, err := strconv.Atoi(fields[sizeField])
	if err != nil {
		return "", 0, false, fmt.Errorf("answer to get: %q", header)
	}
	if len(fields) == receiptField+1 {
		receipt, _ = strconv.ParseUint(fields[receiptField], 10, 64)
	}

	data := make([]byte, size+len("\r\n"))
	if _, err := io.ReadFull(c.R, data); err != nil {
		return "", 0, false, err
	}

	body = string(data[:size])
	end, err := c.Line()
	if err != nil {
		return body, receipt, true, err
	}
	if end != "END" { // only END may follow the body
		return body, receipt, true, fmt.Errorf("behind a value: %q", end)
	}
	return body, receipt, true, nil
}

// Ask sends a command and returns its one-line response.
func (c *Conn) Ask(command string) string {
	c.t.Helper()

	if _, err := io.WriteString(c, command); err != nil {
		c.t.Fatal(err)
	}

	got, err := c.Line()
	if err != nil {
		c.t.Fatalf("%q: %v", command, err)
	}
	return got
}

// Do sends a command that must get this one-line response.
func (c *Conn) Do(command, response string) {
	c.t.Helper()
	if got := c.Ask(command); got != response {
		c.t.Fatalf("%q: got %q, want %q", command, got, response)
	}
}

// Take sends a gets command and stores the receipt in c.Receipt. ok is false if there is no message.
func (c *Conn) Take(key string) (body string, ok bool) {
	c.t.Helper()

	if _, err := io.WriteString(c, "gets "+key+"\r\n"); err != nil {
		c.t.Fatal(err)
	}

	body, receipt, ok, err := c.Value()
	if err != nil {
		c.t.Fatalf("gets %s: %v", key, err)
	}

	c.Receipt = receipt
	return body, ok
}

// WantTaken takes a message, which must have this body.
func (c *Conn) WantTaken(key, body string) {
	c.t.Helper()
	if got, ok := c.Take(key); !ok || got != body {
		c.t.Fatalf("gets %s: got %q %v, want %q", key, got, ok, body)
	}
}

// WantSoon polls until it can take a message, which must have this body.
func (c *Conn) WantSoon(key, body string) {
	c.t.Helper()

	var got string
	Eventually(c.t, "a message in "+key, func() (ok bool) {
		got, ok = c.Take(key)
		return ok
	})

	if got != body {
		c.t.Fatalf("gets %s: got %q, want %q", key, got, body)
	}
}
