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

// These constants are part of the protocol; doc.go draws it.
const (
	frameVersion   = 2
	frameHeaderLen = 12

	kindHello     byte = 1
	kindWelcome   byte = 2
	kindRefused   byte = 3
	kindRecords   byte = 4
	kindHeartbeat byte = 5
	kindAck       byte = 6
	kindCopyBegin byte = 7
	kindCopyData  byte = 8
	kindCopyEnd   byte = 9
	kindAsk       byte = 10
	kindSums      byte = 11
)

// Limits of a frame's payload in bytes. Records and copies are accepted only where they are expected.
const (
	maxMessage = 64 << 10
	maxCopy    = 1 << 20 // while a slave gets a copy
	maxRecords = 1<<32 - 1
	readPiece  = 1 << 20 // memory grows by so much at a time: an announced length costs nothing
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

var (
	// ErrFrame is wrapped where what comes over a connection is no frame of this protocol.
	ErrFrame = errors.New("not a frame of the replication protocol")
	errSum   = fmt.Errorf("%w: checksum mismatch", ErrFrame)
	errSize  = fmt.Errorf("%w: wrong payload size", ErrFrame)
)

// beginFrame appends a header to be filled in by endFrame.
func beginFrame(dst []byte, kind byte) []byte {
	return append(dst, kind, frameVersion, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0)
}

// endFrame fills in the header of the frame that dst consists of.
func endFrame(dst []byte) []byte {
	binary.LittleEndian.PutUint32(dst[4:], uint32(len(dst)-frameHeaderLen))
	binary.LittleEndian.PutUint32(dst[8:], sumOf(dst, dst[frameHeaderLen:]))
	return dst
}

func sumOf(header, payload []byte) uint32 {
	return crc32.Update(crc32.Checksum(header[:8], castagnoli), castagnoli, payload)
}

// frameReader reads frames. Payloads are valid until the next call, unless take gave the buffer away.
type frameReader struct {
	r      io.Reader
	max    int64 // largest payload that is expected
	header [frameHeaderLen]byte
	buf    []byte
}

// next reads a frame. io.EOF is the end between two frames; within one it is io.ErrUnexpectedEOF. Other errors wrap ErrFrame
// or are the connection's.
func (f *frameReader) next() (kind byte, payload []byte, err error) {
	if _, err := io.ReadFull(f.r, f.header[:]); err != nil {
		return 0, nil, err
	}
	h := f.header[:]
	kind = h[0]
	n := int64(binary.LittleEndian.Uint32(h[4:]))
	switch {
	case h[1] != frameVersion:
		return kind, nil, fmt.Errorf("%w: version %d; this server speaks %d", ErrFrame, h[1], frameVersion)
	case h[2] != 0 || h[3] != 0 || kind == 0 || kind > kindSums:
		return kind, nil, fmt.Errorf("%w: kind %d", ErrFrame, kind)
	case n > f.max:
		return kind, nil, fmt.Errorf("%w: %d bytes for kind %d", ErrFrame, n, kind)
	}
	if payload, err = f.read(n); err != nil {
		return kind, nil, err
	}
	if sumOf(h, payload) != binary.LittleEndian.Uint32(h[8:]) {
		return kind, nil, errSum
	}
	return kind, payload, nil
}

// read reads the next n bytes into the buffer, and returns them.
func (f *frameReader) read(n int64) ([]byte, error) {
	b := f.buf[:0]
	for int64(len(b)) < n {
		from := len(b)
		piece := int(min(n-int64(from), readPiece))
		if cap(b)-from < piece {
			b = append(b, make([]byte, piece)...)
		} else {
			b = b[:from+piece]
		}
		if _, err := io.ReadFull(f.r, b[from:]); err != nil {
			if errors.Is(err, io.EOF) {
				err = io.ErrUnexpectedEOF
			}
			return nil, err
		}
	}
	f.buf = b
	return b, nil
}

// take replaces the buffer, so that the caller can keep the last payload.
func (f *frameReader) take(other []byte) { f.buf = other }

// Times of the protocol.
const (
	heartbeatEvery = time.Second
	silence        = 10 * time.Second // after it the other side is taken to be gone
	stepTimeout    = 10 * time.Second // for each step of the handshake
	searchTimeout  = 30 * time.Second // for sums, which are read from the log
	sendTimeout    = time.Minute      // for a frame, to a slave that is busy
)

// connection is one that speaks frames.
type connection struct {
	net.Conn
	since time.Time
	in    frameReader
	flow  *flowReader // what in reads from
	mu    sync.Mutex  // one frame at a time goes out

	lastHeartbeat atomic.Pointer[heartbeatTimes] // on a slave; nil before the first
}

// newConnection speaks frames over conn. It reads from r, if that is not nil, which may have read ahead.
func newConnection(conn net.Conn, r io.Reader) *connection {
	if c, ok := conn.(*clientConn); ok && r == nil {
		r = c.r
	}
	if r == nil {
		r = bufio.NewReaderSize(conn, 64<<10)
	}
	flow := &flowReader{r: r, conn: conn}
	return &connection{Conn: conn, since: time.Now(), in: frameReader{r: flow, max: maxMessage}, flow: flow}
}

// Close never waits for the peer, as closing a TLS connection can. Frames need no TLS alert to show that they are complete.
func (c *connection) Close() error {
	if secure, ok := c.Conn.(*tls.Conn); ok {
		return secure.NetConn().Close()
	}
	return c.Conn.Close()
}

// flowReader renews a connection's read deadline before each read.
type flowReader struct {
	r     io.Reader
	conn  net.Conn
	pause time.Duration // the longest between two arrivals; 0: the deadline is left alone
}

func (f *flowReader) Read(b []byte) (int, error) {
	if f.pause > 0 {
		if err := f.conn.SetReadDeadline(time.Now().Add(f.pause)); err != nil {
			return 0, err
		}
	}
	return f.r.Read(b)
}

// send writes a whole frame of limited size.
func (c *connection) send(frame []byte) error { return c.sendBy(time.Now().Add(sendTimeout), frame) }

// stream writes a whole frame of any size, however long that takes. The caller closes the connection when the other side falls silent.
func (c *connection) stream(frame []byte) error { return c.sendBy(time.Time{}, frame) }

func (c *connection) sendBy(deadline time.Time, frame []byte) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.SetWriteDeadline(deadline); err != nil {
		return err
	}
	_, err := c.Write(frame)
	return err
}

// next reads the next frame, which must come within the given time.
func (c *connection) next(within time.Duration) (kind byte, payload []byte, err error) {
	if err := c.SetReadDeadline(time.Now().Add(within)); err != nil {
		return 0, nil, err
	}
	return c.in.next()
}

// nextFlowing reads the next frame, however long that takes, unless the other side falls silent.
func (c *connection) nextFlowing() (kind byte, payload []byte, err error) {
	c.flow.pause = silence
	defer func() { c.flow.pause = 0 }()
	return c.in.next()
}

type parser interface{ parse([]byte) error }

// expect reads a frame of this kind into m. A refusal is returned as *Refused.
func (c *connection) expect(kind byte, m parser) (payload []byte, err error) {
	return c.expectWithin(stepTimeout, kind, m)
}

func (c *connection) expectWithin(within time.Duration, kind byte, m parser) (payload []byte, err error) {
	got, payload, err := c.next(within)
	if err != nil {
		return nil, err
	}
	if got == kindRefused {
		r := new(Refused)
		if err := r.parse(payload); err != nil {
			return nil, err
		}
		return nil, r
	}
	if got != kind {
		return nil, fmt.Errorf("%w: got kind %d, expected %d", ErrFrame, got, kind)
	}
	return payload, m.parse(payload)
}

// loopback says whether an address is on this machine.
func loopback(addr net.Addr) bool {
	tcp, ok := addr.(*net.TCPAddr)
	return ok && tcp.IP.IsLoopback()
}

// ended says whether err is an ordinary end of a connection.
func ended(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, net.ErrClosed) || errors.Is(err, io.ErrClosedPipe)
}
