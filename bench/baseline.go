package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"strconv"
)

// The baseline server does the least that a durable enqueue over the network needs. It keeps no queue: one thread reads all ready
// sockets, appends the bodies to a file, calls fdatasync and replies. It speaks just enough of the memcached protocol for bench.

// baselineCommand is the argument with which bench runs itself as the baseline server. The address and the data directory follow.
const baselineCommand = "baseline-server"

// runBaseline runs the baseline server, which does only the minimum for a durable enqueue. args holds its address and
// its data directory.
func runBaseline(ctx context.Context, args []string) error {
	if len(args) != 2 {
		return fmt.Errorf("%s: expected an address and a data directory", baselineCommand)
	}
	return serveBaseline(ctx, args[0], args[1])
}

// startBaseline starts this program as the baseline server.
func (s *server) startBaseline(ctx context.Context, e *env) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}

	args := []string{baselineCommand, s.addr, s.data}
	return s.exec(ctx, e, self, args, s.accepts)
}

// baselineBatch collects what the next fsync covers.
type baselineBatch struct {
	bodies []byte
	stored int64 // messages since the start
}

// baselineConn holds a connection's incomplete request, and the replies that wait for the fsync.
type baselineConn struct{ in, out []byte }

// receive adds input to the connection's buffer, and handles each complete request in it. It accepts only "stats" and
// sets such as "set jobs 0 0 5\r\nhello\r\n". It collects the bodies in batch and the replies in c.out, which the
// caller must not send before batch is synced.
func (c *baselineConn) receive(input []byte, batch *baselineBatch) error {
	c.in = append(c.in, input...)
	rest := c.in
	for {
		line, after, ok := bytes.Cut(rest, []byte("\r\n"))
		if !ok {
			break
		}

		if string(bytes.TrimSpace(line)) == "stats" {
			c.out = fmt.Appendf(c.out, "STAT curr_items %d\r\nEND\r\n", batch.stored)
			rest = after
			continue
		}

		bodyLen, err := baselineBodyLength(line)
		if err != nil {
			return err
		}
		if len(after)-len("\r\n") < bodyLen {
			break // The body is incomplete.
		}

		batch.bodies = append(batch.bodies, after[:bodyLen]...)
		batch.stored++
		c.out = append(c.out, "STORED\r\n"...)
		rest = after[bodyLen+len("\r\n"):]
	}

	// Keep an incomplete request for the next call.
	c.in = append(c.in[:0], rest...)
	return nil
}

// baselineBodyLength returns the body length that a line such as "set jobs 0 0 5" announces.
func baselineBodyLength(line []byte) (int, error) {
	lastWord := line[bytes.LastIndexByte(line, ' ')+1:]
	length, err := strconv.Atoi(string(lastWord))
	validLength := err == nil && length >= 0

	isSet := bytes.HasPrefix(line, []byte("set "))
	if !isSet || !validLength {
		return 0, fmt.Errorf("expected set or stats, got %.80q", line)
	}
	return length, nil
}
