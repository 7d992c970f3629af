//go:build !portable

package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// baselineFileBytes is the size of the baseline's file, which is written once in advance and then overwritten in a circle. As in
// qserver's log, an fsync then has no metadata to write.
const baselineFileBytes = 16 << 20

type baselineServer struct {
	epoll, listener int
	file            *os.File
	offset          int64
	conns           map[int]*baselineConn
	batch           baselineBatch
}

// serveBaseline runs the baseline server at addr until ctx ends. That server shows the least that a durable enqueue can
// cost: it only writes the bodies to a file in dir, syncs the file and replies.
func serveBaseline(ctx context.Context, addr, dir string) error {
	file, err := os.Create(filepath.Join(dir, "appended"))
	if err != nil {
		return err
	}
	defer file.Close()

	if err := preallocate(file); err != nil {
		return err
	}

	socket, err := listenForEpoll(addr)
	if err != nil {
		return err
	}
	defer socket.Close()

	srv := &baselineServer{listener: int(socket.Fd()), file: file, conns: make(map[int]*baselineConn)}
	if srv.epoll, err = unix.EpollCreate1(unix.EPOLL_CLOEXEC); err != nil {
		return os.NewSyscallError("epoll_create1", err)
	}
	defer unix.Close(srv.epoll)

	if err := srv.watch(srv.listener); err != nil {
		return err
	}

	return srv.serve(ctx)
}

// listenForEpoll listens at addr, and keeps only a duplicate of the descriptor, for the server's own epoll loop.
func listenForEpoll(addr string) (*os.File, error) {
	ln, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, err
	}

	socket, err := ln.(*net.TCPListener).File()
	return socket, errors.Join(err, ln.Close())
}

// preallocate writes and syncs baselineFileBytes of zeros.
func preallocate(file *os.File) error {
	// Write page by page. Larger writes would make larger pages in the cache, which each fsync writes whole.
	page := make([]byte, os.Getpagesize())
	for range baselineFileBytes / len(page) {
		if _, err := file.Write(page); err != nil {
			return err
		}
	}

	return file.Sync()
}

// watch makes the event loop wake up when fd is readable.
func (s *baselineServer) watch(fd int) error {
	event := unix.EpollEvent{Events: unix.EPOLLIN, Fd: int32(fd)}
	err := unix.EpollCtl(s.epoll, unix.EPOLL_CTL_ADD, fd, &event)
	return os.NewSyscallError("epoll_ctl", err) // nil if err is nil
}

// serve runs the server's event loop. Until ctx ends, it reads from all ready sockets, syncs the bodies that arrived,
// and then sends the replies.
func (s *baselineServer) serve(ctx context.Context) error {
	const timeoutMS = 100
	events := make([]unix.EpollEvent, 1024)
	input := make([]byte, 64<<10)

	for ctx.Err() == nil {
		readyCount, err := unix.EpollWait(s.epoll, events, timeoutMS)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil {
			return os.NewSyscallError("epoll_wait", err)
		}

		// One fsync covers all requests that have arrived.
		for _, event := range events[:readyCount] {
			if err := s.read(int(event.Fd), input); err != nil {
				return err
			}
		}
		if err := s.sync(); err != nil {
			return err
		}

		for _, event := range events[:readyCount] {
			s.reply(int(event.Fd))
		}
	}
	return nil
}

// read accepts a connection, or reads from one that is ready.
func (s *baselineServer) read(fd int, input []byte) error {
	if fd == s.listener {
		connFD, _, err := unix.Accept4(fd, unix.SOCK_CLOEXEC)
		if err != nil {
			return os.NewSyscallError("accept", err)
		}

		s.conns[connFD] = &baselineConn{}
		noDelayErr := unix.SetsockoptInt(connFD, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1)
		watchErr := s.watch(connFD)
		return errors.Join(noDelayErr, watchErr)
	}

	bytesRead, _ := unix.Read(fd, input)
	if bytesRead <= 0 { // The client has disconnected, or the read has failed.
		delete(s.conns, fd)
		return unix.Close(fd)
	}

	return s.conns[fd].receive(input[:bytesRead], &s.batch)
}

// sync writes the collected bodies to the file, calls fdatasync and empties the batch.
func (s *baselineServer) sync() error {
	bodies := s.batch.bodies
	if len(bodies) == 0 {
		return nil
	}

	if s.offset+int64(len(bodies)) > baselineFileBytes {
		s.offset = 0 // Wrap around, so that the file does not grow.
	}
	if _, err := s.file.WriteAt(bodies, s.offset); err != nil {
		return err
	}
	s.offset += int64(len(bodies))
	s.batch.bodies = bodies[:0]

	if err := unix.Fdatasync(int(s.file.Fd())); err != nil {
		return fmt.Errorf("fdatasync %s: %w", s.file.Name(), err)
	}
	return nil
}

// reply sends the pending responses of the connection fd, if it is still open.
func (s *baselineServer) reply(fd int) {
	conn := s.conns[fd]
	if conn == nil || len(conn.out) == 0 {
		return
	}

	unix.Write(fd, conn.out) // This blocks until all is sent. The next read detects a disconnect.
	conn.out = conn.out[:0]
}
