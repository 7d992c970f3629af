package memcache

import (
	"crypto/tls"
	"errors"
	"net"
	"sync"
	"syscall"

	"qserver/internal/tlswire"
)

// A cipher encrypts and decrypts a connection's TLS records after the handshake. It only transforms bytes, so the
// server waits for the socket beneath it, and times it out, as it does without TLS.
//
// A tls.Conn has no nonblocking calls. But if its transport returns a temporary error, such as EAGAIN, a read keeps any
// partial record and continues with the next call. A write cannot be resumed, so the cipher collects outgoing records
// in memory, and the connection sends them from there.
type cipher struct {
	conn      *tls.Conn
	transport *tlswire.Transport
	direct    bool  // input comes from fd, and not from blocking reads of the transport's connection
	err       error // what ended the input; crypto/tls reports some errors only once
	cutOff    bool  // a write has failed, perhaps inside a record, so no alert can follow

	// The state of the current tryRead.
	fd        uintptr
	drained   bool // the last read has emptied the socket
	decrypted int  // bytes so far

	mu       sync.Mutex // guards outgoing, because a forwarded connection reads and writes concurrently
	outgoing []byte     // records that have not been sent; pooled, and nil if there are none
}

const (
	encryptAtOnce = 60 << 10 // bytes of replies that are encrypted before they are sent; their records fit a largeBuffer

	// maxOutgoing limits the records that a peer can provoke without reading them, such as responses to key updates.
	maxOutgoing = 4 * encryptAtOnce
)

var errUnreadRecords = errors.New("the peer does not read its TLS records")

// newCipher returns the cipher of conn, and the connection that carries its records. It returns nil and conn itself if
// conn lacks a tlswire.Transport, as when a program passes a TLS listener of its own to Serve.
func newCipher(conn *tls.Conn) (*cipher, net.Conn) {
	transport, ok := conn.NetConn().(*tlswire.Transport)
	if !ok {
		return nil, conn
	}
	return &cipher{conn: conn, transport: transport}, transport.Conn
}

// takeOver makes crypto/tls stop using the socket itself. The handshake must be complete. If direct is true, the caller
// must read with tryRead, and otherwise from t.conn.
func (t *cipher) takeOver(direct bool) {
	t.direct = direct
	t.transport.Via = t
}

// tryRead decrypts input from fd without blocking, and has the results of the function tryRead. It fills buf from all
// the records that have arrived, so that they share a commit. An error that follows some input is left for the next
// call.
func (t *cipher) tryRead(fd uintptr, buf []byte) (int, error) {
	t.fd = fd
	t.drained = false
	t.decrypted = 0

	err := t.err
	for err == nil && t.decrypted < len(buf) {
		var count int
		count, err = t.conn.Read(buf[t.decrypted:])
		t.decrypted += count
	}

	if err != syscall.EAGAIN {
		t.err = err
	}
	if t.decrypted > 0 {
		return t.decrypted, nil
	}
	return 0, err
}

// inputEnded reports whether the next read fails. Epoll may never say so, because the peer's alert has already left the
// socket. t may be nil.
func (t *cipher) inputEnded() bool { return t != nil && t.err != nil }

// Read gives encrypted input to crypto/tls.
func (t *cipher) Read(buf []byte) (int, error) {
	if !t.direct {
		return t.transport.Conn.Read(buf)
	}

	// Save a system call that would find nothing. If tryRead has no input to return, though, its caller may wait next,
	// and only the kernel's EAGAIN rules out that the peer has already hung up.
	if t.drained && t.decrypted > 0 {
		return 0, syscall.EAGAIN
	}

	n, err := tryRead(t.fd, buf)
	t.drained = n < len(buf)
	return n, err
}

// Write collects a record from crypto/tls.
func (t *cipher) Write(record []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if len(t.outgoing) > maxOutgoing {
		return 0, errUnreadRecords
	}
	if t.outgoing == nil {
		t.outgoing = takeBuffer(largeBuffer)[:0]
	}
	t.outgoing = append(t.outgoing, record...)
	return len(record), nil
}

// unsent returns the records that wait to be sent. They are valid until markSent. t may be nil.
func (t *cipher) unsent() []byte {
	if t == nil {
		return nil
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	return t.outgoing
}

// markSent drops the first n bytes of the unsent records.
func (t *cipher) markSent(n int) {
	t.mu.Lock()
	defer t.mu.Unlock()

	remaining := copy(t.outgoing, t.outgoing[n:])
	t.outgoing = t.outgoing[:remaining]
	if remaining == 0 {
		releaseBuffer(t.outgoing)
		t.outgoing = nil
	}
}

// tryWrite encrypts the start of data, and sends as much to fd as it can without blocking. It returns how many bytes
// of data it has accepted, some of which may remain in unsent.
func (t *cipher) tryWrite(fd uintptr, data []byte) (accepted int, err error) {
	if len(t.unsent()) < encryptAtOnce {
		accepted, err = t.conn.Write(data[:min(len(data), encryptAtOnce)])
		if err != nil {
			return 0, err
		}
	}

	if records := t.unsent(); len(records) > 0 {
		n, _ := tryWrite(fd, records) // conn.writeAll will get an error again
		t.markSent(n)
	}
	return accepted, nil
}
