package memcache

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"syscall"
)

// A redirectableTransport lies beneath a tls.Conn. After ReadThrough, it takes its input from r instead of its socket.
type redirectableTransport interface{ ReadThrough(r io.Reader) }

// records reads all the TLS records that have arrived on a connection. A tls.Conn returns one at a time, of at most
// 16 KiB, so each would otherwise get an fsync of its own.
//
// A tls.Conn has no nonblocking read. But if its transport returns a temporary error, such as EAGAIN, it keeps any
// partial record and continues with the next call, as it does after a read deadline.
type records struct {
	conn *tls.Conn
	raw  ciphertext
	err  error // what ended the input; crypto/tls reports some errors only once
}

// takeOverTLSReads returns a reader that can read the TLS connection nc without blocking, and redirects nc's encrypted
// input through it. It returns nil, and changes nothing, if nc is not TLS or does not support this.
func takeOverTLSReads(nc net.Conn) *records {
	tlsConn, ok := nc.(*tls.Conn)
	if !ok || !directIO {
		return nil
	}

	transport, ok := tlsConn.NetConn().(redirectableTransport)
	sock, _ := socketOf(nc)
	if !ok || sock == nil {
		return nil
	}

	reader := &records{conn: tlsConn, raw: ciphertext{sock: sock}}
	reader.raw.readCallback = reader.raw.attempt // bound once, so that reads do not allocate
	transport.ReadThrough(&reader.raw)           // crypto/tls now gets its input from reader.raw
	return reader
}

// read fills buf with the plaintext of the complete TLS records that have arrived. If there is none, it waits for one,
// or returns errAgain if noWait is true. An error that follows some input is left for the next call.
func (r *records) read(buf []byte, noWait bool) (n int, err error) {
	if r.err != nil {
		return 0, r.err
	}

	n, err = r.readArrived(buf, noWait)
	switch {
	case errors.Is(err, syscall.EAGAIN):
		err = errAgain
	case errors.Is(err, os.ErrDeadlineExceeded):
		// A later read may succeed.
	case err != nil:
		r.err = err
	}

	if n > 0 {
		return n, nil
	}
	return 0, err
}

// readArrived reads records until buf is full or a read fails, as it does with EAGAIN when no more have arrived.
func (r *records) readArrived(buf []byte, noWait bool) (n int, err error) {
	r.raw.drained = false
	for n < len(buf) {
		r.raw.noWait = noWait || n > 0 // wait for the first record at most

		var count int
		count, err = r.conn.Read(buf[n:])
		n += count
		if err != nil {
			break
		}
	}

	r.raw.noWait = false
	return n, err
}

// ciphertext reads the socket beneath a tls.Conn. It obeys the read deadline even if it does not block, so that a
// client that never pauses can be interrupted.
type ciphertext struct {
	sock    *socket
	noWait  bool // return EAGAIN instead of blocking
	drained bool // the last read emptied the socket, so a nonblocking one can save its system call

	// The callback for socket reads, with its argument and results. They are fields so that a read does not allocate.
	readCallback func(fd uintptr) bool // attempt, bound once
	into         []byte
	n            int
	err          error
}

// Read reads encrypted bytes from the socket. With c.noWait, it returns EAGAIN instead of blocking.
func (c *ciphertext) Read(buf []byte) (int, error) {
	if c.noWait && c.drained {
		return 0, syscall.EAGAIN
	}

	// The callback reads into c.into, and sets c.n and c.err. A closure would cost an allocation per read.
	c.into = buf
	if err := c.sock.Read(c.readCallback); err != nil {
		return 0, err
	}

	c.drained = c.n < len(buf)
	return c.n, c.err
}

// attempt makes one nonblocking read into c.into, and stores the result in c.n and c.err. It is the callback for
// syscall.RawConn.Read. If it returns false, it is called again once the socket is readable.
func (c *ciphertext) attempt(fd uintptr) (done bool) {
	c.n, c.err = tryRead(fd, c.into)

	mustWait := !c.noWait && c.err == syscall.EAGAIN
	return !mustWait
}
