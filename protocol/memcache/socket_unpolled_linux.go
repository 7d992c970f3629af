//go:build !portable

package memcache

import (
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// An unpolledConn is a connection whose socket is not in the runtime's poller, where each packet would wake an idle
// thread. Calls that cannot block use its descriptor directly. The first other call adds it to the poller, which needs no
// further descriptor. To leave again, the connection needs a new unpolledConn.
type unpolledConn struct {
	local, remote net.Addr
	fd            uintptr

	mu   sync.Mutex      // keeps fd open during a direct call
	file *os.File        // owns fd; nil until ensurePolled is called
	raw  syscall.RawConn // of file
}

// leavePoller takes c's socket out of the Go runtime's network poller, where each packet would wake an idle thread. Go
// does that only when it closes a descriptor, so c switches to a duplicate and closes the original. If duplicating
// fails, nothing changes. The caller owns c, holds c.handoffMu, and has taken c off its dispatcher's list.
func (c *conn) leavePoller() {
	if !canLeavePoller(c.nc) {
		return
	}

	dup, ok := c.sock.duplicate()
	if !ok {
		return
	}

	unpolled := &unpolledConn{local: c.nc.LocalAddr(), remote: c.nc.RemoteAddr(), fd: uintptr(dup)}
	c.nc.Close()

	c.nc = unpolled
	c.in.nc = unpolled
	c.sock.RawConn = unpolledSocket{u: unpolled}
}

// canLeavePoller reports whether nc is in the Go runtime's network poller, and can be taken out. That is done by
// duplicating its descriptor and closing nc.
func canLeavePoller(nc net.Conn) bool {
	switch nc := nc.(type) {
	case *net.TCPConn, *net.UnixConn: // always in the poller
		return true
	case *unpolledConn: // it has left before, but a blocking call puts it back
		return nc.inPoller()
	default: // the Close of an unknown type may do more than close the descriptor
		return false
	}
}

// duplicate returns a new descriptor for the socket.
func (s *socket) duplicate() (dup int, ok bool) {
	var dupErr error
	err := s.Control(func(fd uintptr) {
		dup, dupErr = unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0)
	})

	return dup, err == nil && dupErr == nil
}

// callIfUnpolled calls callback with the descriptor, unless the socket is in the poller. callback runs with u.mu held,
// so it must not block or call u's methods.
func (u *unpolledConn) callIfUnpolled(callback func(fd uintptr)) (called bool) {
	u.mu.Lock()
	defer u.mu.Unlock()

	if u.file != nil { // the socket is in the poller
		return false
	}

	callback(u.fd)
	return true
}

// inPoller reports whether the socket has returned to the runtime's poller.
func (u *unpolledConn) inPoller() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.file != nil
}

// ensurePolled returns the socket as a file. The first call adds it to the runtime's poller.
func (u *unpolledConn) ensurePolled() *os.File {
	u.mu.Lock()
	defer u.mu.Unlock()

	if u.file == nil {
		u.file = os.NewFile(u.fd, "socket") // it polls a nonblocking descriptor
		u.raw, _ = u.file.SyscallConn()     // fails only for a nil file
	}
	return u.file
}

func (u *unpolledConn) Read(p []byte) (int, error)        { return u.ensurePolled().Read(p) }
func (u *unpolledConn) Write(p []byte) (int, error)       { return u.ensurePolled().Write(p) }
func (u *unpolledConn) Close() error                      { return u.ensurePolled().Close() }
func (u *unpolledConn) SetDeadline(t time.Time) error     { return u.ensurePolled().SetDeadline(t) }
func (u *unpolledConn) SetReadDeadline(t time.Time) error { return u.ensurePolled().SetReadDeadline(t) }
func (u *unpolledConn) SetWriteDeadline(t time.Time) error {
	return u.ensurePolled().SetWriteDeadline(t)
}
func (u *unpolledConn) LocalAddr() net.Addr  { return u.local }
func (u *unpolledConn) RemoteAddr() net.Addr { return u.remote }

// CloseWrite shuts down the sending side of the socket, without adding it to the runtime's poller.
func (u *unpolledConn) CloseWrite() error {
	var shutdownErr error
	shutdown := func(fd uintptr) { shutdownErr = unix.Shutdown(int(fd), unix.SHUT_WR) }

	sock := unpolledSocket{u: u}
	if err := sock.Control(shutdown); err != nil {
		return err // the socket is already closed
	}
	return shutdownErr
}

// unpolledSocket is the syscall.RawConn of an unpolledConn. Only Control keeps it out of the poller.
type unpolledSocket struct{ u *unpolledConn }

// Control calls callback with the socket's descriptor, without adding it to the runtime's poller.
func (s unpolledSocket) Control(callback func(fd uintptr)) error {
	if called := s.u.callIfUnpolled(callback); called {
		return nil
	}
	return s.u.raw.Control(callback)
}

// Read calls callback until it returns true, and waits in between for the socket to become readable.
func (s unpolledSocket) Read(callback func(fd uintptr) bool) error {
	s.u.ensurePolled() // waiting needs the runtime's poller; this also sets s.u.raw
	return s.u.raw.Read(callback)
}

// Write calls callback until it returns true, and waits in between for the socket to become writable.
func (s unpolledSocket) Write(callback func(fd uintptr) bool) error {
	s.u.ensurePolled() // waiting needs the runtime's poller; this also sets s.u.raw
	return s.u.raw.Write(callback)
}

// tryUnpolled calls callback once with the descriptor, if the socket is outside the runtime's poller, and reports
// whether it did. It suits I/O that never waits, because Read and Write would add the socket to the poller.
func (s *socket) tryUnpolled(callback func(fd uintptr) bool) (called bool) {
	raw, ok := s.RawConn.(unpolledSocket)
	if !ok {
		return false
	}

	return raw.u.callIfUnpolled(func(fd uintptr) { callback(fd) })
}
