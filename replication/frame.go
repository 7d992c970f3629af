package replication

import (
	"bufio"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// These constants are part of the protocol, which doc.go describes.
const (
	frameVersion   = 2
	frameHeaderLen = 12

	kindHello         byte = 1
	kindWelcome       byte = 2
	kindRefused       byte = 3
	kindRecords       byte = 4
	kindHeartbeat     byte = 5
	kindAck           byte = 6
	kindSnapshotBegin byte = 7
	kindSnapshotData  byte = 8
	kindSnapshotEnd   byte = 9
	kindAsk           byte = 10
	kindSums          byte = 11

	minKind = kindHello
	maxKind = kindSums
)

// Limits of a frame's payload in bytes. The larger ones apply only while records or a snapshot are expected.
const (
	maxMessage         = 64 << 10
	maxSnapshotPayload = 1 << 20 // while a slave receives a snapshot
	maxRecords         = 1<<32 - 1
	readPiece          = 1 << 20 // the buffer grows in such steps, so a false length cannot exhaust memory
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

var (
	// ErrFrame is wrapped by errors for input that is not a valid frame, or not the expected one.
	ErrFrame    = errors.New("not a frame of the replication protocol")
	errChecksum = fmt.Errorf("%w: checksum mismatch", ErrFrame)
	errSize     = fmt.Errorf("%w: wrong payload size", ErrFrame)
)

// beginFrame appends the header of a frame to dst. The caller appends the payload, and then calls endFrame.
func beginFrame(dst []byte, kind byte) []byte {
	return append(dst,
		kind, frameVersion,
		0, 0, // reserved
		0, 0, 0, 0, // the payload's length, which endFrame sets
		0, 0, 0, 0, // the checksum, which endFrame sets
	)
}

// endFrame fills in the length and checksum of a frame that beginFrame has started. The slice must hold exactly one
// frame.
func endFrame(frame []byte) []byte {
	const (
		lengthOffset   = 4
		checksumOffset = 8
	)
	header := frame[:frameHeaderLen]
	payload := frame[frameHeaderLen:]

	// Set the length first, because the checksum covers it.
	binary.LittleEndian.PutUint32(header[lengthOffset:], uint32(len(payload)))
	binary.LittleEndian.PutUint32(header[checksumOffset:], frameChecksum(header, payload))
	return frame
}

// frameChecksum returns a frame's checksum, which covers the first 8 bytes of the header and the payload.
func frameChecksum(header, payload []byte) uint32 {
	headerChecksum := crc32.Checksum(header[:8], castagnoli)
	return crc32.Update(headerChecksum, castagnoli, payload)
}

// frameReader reads frames into a reused buffer. A payload is valid until the next read, unless the caller keeps it
// with replaceBuffer. It is not safe for concurrent use.
type frameReader struct {
	r          io.Reader
	maxPayload int64 // largest payload that is expected
	header     [frameHeaderLen]byte
	buf        []byte
}

// next reads a frame. It returns io.EOF if the input ends between two frames, and io.ErrUnexpectedEOF if it ends within
// one. Other errors wrap ErrFrame or come from the connection.
func (f *frameReader) next() (kind byte, payload []byte, err error) {
	if _, err := io.ReadFull(f.r, f.header[:]); err != nil {
		return 0, nil, err
	}

	header := f.header[:]
	kind = header[0]
	version := header[1]
	reserved := binary.LittleEndian.Uint16(header[2:])
	size := int64(binary.LittleEndian.Uint32(header[4:]))
	checksum := binary.LittleEndian.Uint32(header[8:])

	// A frame that uses the reserved field counts as one of an unknown kind.
	knownKind := minKind <= kind && kind <= maxKind
	switch {
	case version != frameVersion:
		return kind, nil, fmt.Errorf("%w: version %d; this server speaks %d", ErrFrame, version, frameVersion)
	case !knownKind || reserved != 0:
		return kind, nil, fmt.Errorf("%w: kind %d", ErrFrame, kind)
	case size > f.maxPayload:
		return kind, nil, fmt.Errorf("%w: %d bytes for kind %d", ErrFrame, size, kind)
	}

	payload, err = f.read(size)
	if err != nil {
		return kind, nil, err
	}
	if frameChecksum(header, payload) != checksum {
		return kind, nil, errChecksum
	}
	return kind, payload, nil
}

// read reads the next size bytes into the buffer, and returns them. The buffer grows only as they arrive, since size
// may be corrupt.
func (f *frameReader) read(size int64) ([]byte, error) {
	buf := f.buf[:0]
	for int64(len(buf)) < size {
		filled := len(buf)
		missing := size - int64(filled)
		pieceSize := int(min(missing, readPiece))

		// Extend the buffer by one piece.
		if cap(buf)-filled < pieceSize {
			buf = append(buf, make([]byte, pieceSize)...)
		} else {
			buf = buf[:filled+pieceSize]
		}

		if _, err := io.ReadFull(f.r, buf[filled:]); err != nil {
			if errors.Is(err, io.EOF) {
				err = io.ErrUnexpectedEOF
			}
			return nil, err
		}
	}

	f.buf = buf
	return buf, nil
}

// replaceBuffer replaces the buffer, so that the caller can keep the last payload.
func (f *frameReader) replaceBuffer(other []byte) { f.buf = other }

// Intervals and timeouts of the protocol.
const (
	heartbeatEvery = time.Second
	IdleTimeout    = 10 * time.Second // a peer that sends nothing for this long is considered gone
	stepTimeout    = 10 * time.Second // for each step of the handshake
	searchTimeout  = 30 * time.Second // for sums, which are read from the log
	sendTimeout    = time.Minute      // for writing one frame to a busy peer
)

// connection sends and receives frames. Several goroutines may send, but only one may read.
type connection struct {
	net.Conn
	since  time.Time
	in     frameReader
	source *idleTimeoutReader // the source of in
	mu     sync.Mutex         // held while a frame is written

	lastHeartbeat atomic.Pointer[heartbeatTimes] // on a slave; nil before the first
}

// newConnection wraps conn. If r is not nil, frames are read from r, which may already have buffered input from conn.
func newConnection(conn net.Conn, r io.Reader) *connection {
	if buffered, ok := conn.(*clientConn); ok && r == nil {
		r = buffered.r
	}
	if r == nil {
		const readBufferSize = 64 << 10
		r = bufio.NewReaderSize(conn, readBufferSize)
	}

	source := &idleTimeoutReader{r: r, conn: conn}
	return &connection{
		Conn:   conn,
		since:  time.Now(),
		in:     frameReader{r: source, maxPayload: maxMessage},
		source: source,
	}
}

// Close closes the connection at once. It skips the closing alert of TLS, which can wait for the peer; frames need no
// such alert to show that they are complete.
func (c *connection) Close() error {
	if secure, ok := c.Conn.(*tls.Conn); ok {
		return secure.NetConn().Close()
	}
	return c.Conn.Close()
}

// idleTimeoutReader renews a connection's read deadline before each read.
type idleTimeoutReader struct {
	r       io.Reader
	conn    net.Conn
	timeout time.Duration // the longest wait for more bytes; 0: the deadline is left alone
}

// Read reads from the connection. If f.timeout is set, it fails when no bytes arrive for that long.
func (f *idleTimeoutReader) Read(buf []byte) (int, error) {
	if f.timeout > 0 {
		deadline := time.Now().Add(f.timeout)
		if err := f.conn.SetReadDeadline(deadline); err != nil {
			return 0, err
		}
	}
	return f.r.Read(buf)
}

// send writes a frame of limited size, and fails after sendTimeout.
func (c *connection) send(frame []byte) error { return c.sendBy(time.Now().Add(sendTimeout), frame) }

// sendWithoutDeadline writes a whole frame of any size, however long that takes. The caller closes the connection when
// the other side falls silent.
func (c *connection) sendWithoutDeadline(frame []byte) error { return c.sendBy(time.Time{}, frame) }

// sendBy writes a frame, and fails if that lasts beyond deadline. The zero time means no deadline.
func (c *connection) sendBy(deadline time.Time, frame []byte) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	if err := c.SetWriteDeadline(deadline); err != nil {
		return err
	}

	_, err := c.Write(frame)
	return err
}

// nextWithin reads the next frame, which must come within the given time.
func (c *connection) nextWithin(timeout time.Duration) (kind byte, payload []byte, err error) {
	deadline := time.Now().Add(timeout)
	if err := c.SetReadDeadline(deadline); err != nil {
		return 0, nil, err
	}
	return c.in.next()
}

// nextWithIdleTimeout reads the next frame, however long that takes, unless the other side falls silent.
func (c *connection) nextWithIdleTimeout() (kind byte, payload []byte, err error) {
	c.source.timeout = IdleTimeout
	defer func() { c.source.timeout = 0 }()

	return c.in.next()
}

type parser interface{ parse([]byte) error }

// expect reads a frame of the given kind within stepTimeout, and parses it into msg. If a refusal arrives instead, the
// error is a *Refused.
func (c *connection) expect(kind byte, msg parser) (payload []byte, err error) {
	return c.expectWithin(stepTimeout, kind, msg)
}

// expectWithin reads a frame of the given kind within timeout, and parses it into msg. If a refusal arrives instead,
// the error is a *Refused.
func (c *connection) expectWithin(timeout time.Duration, kind byte, msg parser) (payload []byte, err error) {
	gotKind, payload, err := c.nextWithin(timeout)
	if err != nil {
		return nil, err
	}

	if gotKind == kindRefused {
		return nil, refusalError(payload)
	}
	if gotKind != kind {
		return nil, fmt.Errorf("%w: got kind %d, expected %d", ErrFrame, gotKind, kind)
	}
	return payload, msg.parse(payload)
}

// refusalError returns the *Refused in a frame's payload, or the error from parsing it.
func refusalError(payload []byte) error {
	refusal := new(Refused)
	if err := refusal.parse(payload); err != nil {
		return err
	}
	return refusal
}

// isLoopback reports whether addr is a TCP loopback address.
func isLoopback(addr net.Addr) bool {
	tcp, ok := addr.(*net.TCPAddr)
	return ok && tcp.IP.IsLoopback()
}

// isConnClosed reports whether err only means that either side has closed the connection.
func isConnClosed(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, net.ErrClosed) || errors.Is(err, io.ErrClosedPipe)
}
