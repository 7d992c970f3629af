//go:build amd64 || arm64

package failcall

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// request, response and newDescriptor are the kernel's seccomp_notif, seccomp_notif_resp and seccomp_notif_addfd.
type (
	request struct {
		id     uint64
		thread uint32
		_      uint32
		number int32
		_      uint32
		_      uint64
		args   [6]uint64
	}
	response struct {
		id           uint64
		_            int64
		negatedErrno int32
		flags        uint32
	}
	newDescriptor struct {
		id                                 uint64
		flags, source, target, targetFlags uint32
	}
)

// supervise answers for the calls of one launcher's program, until that and its children have exited.
func (in *Injector) supervise(launcher *net.UnixConn) error {
	listener, err := receiveListener(launcher)
	if errors.Is(err, io.EOF) {
		return nil // the launcher was killed, or has printed its own error
	}
	if err != nil {
		return err
	}
	defer unix.Close(listener)
	var delayed sync.WaitGroup
	defer delayed.Wait()

	// This only saves time, by switching between the two processes on one core. Linux before 6.6 refuses it.
	unix.IoctlSetInt(listener, unix.SECCOMP_IOCTL_NOTIF_SET_FLAGS, unix.SECCOMP_USER_NOTIF_FD_SYNC_WAKE_UP)

	for {
		events := []unix.PollFd{{Fd: int32(listener), Events: unix.POLLIN}}
		if _, err := unix.Poll(events, -1); err != nil && err != unix.EINTR {
			return fmt.Errorf("wait for a call: %w", err)
		}
		if events[0].Revents&unix.POLLHUP != 0 {
			return nil
		}
		if events[0].Revents&unix.POLLIN == 0 {
			continue
		}

		// ENOENT means that the caller was interrupted or killed meanwhile.
		if err := in.answerCall(listener, &delayed); err != nil && !errors.Is(err, unix.ENOENT) {
			return err
		}
	}
}

// receiveListener returns the descriptor that a launcher sends, and hangs up.
func receiveListener(launcher *net.UnixConn) (int, error) {
	defer launcher.Close()

	control := make([]byte, unix.CmsgSpace(4))
	_, size, _, _, err := launcher.ReadMsgUnix(make([]byte, 1), control)
	if err != nil {
		return 0, err
	}
	if size == 0 {
		return 0, io.EOF
	}

	messages, err := unix.ParseSocketControlMessage(control[:size])
	if err != nil {
		return 0, err
	}
	descriptors, err := unix.ParseUnixRights(&messages[0])
	if err != nil {
		return 0, err
	}
	return descriptors[0], nil
}

// answerCall receives one call, and lets it proceed or fail. It answers a slow fsync later, as a task of delayed.
func (in *Injector) answerCall(listener int, delayed *sync.WaitGroup) error {
	var call request
	if err := ioctl(listener, unix.SECCOMP_IOCTL_NOTIF_RECV, unsafe.Pointer(&call)); err != nil {
		return fmt.Errorf("receive a call: %w", err)
	}

	answer := response{id: call.id}
	fault, strikes := in.decide(call.describe())
	switch {
	case !strikes:
		answer.flags = unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE
	case fault.Mode == Kill:
		unix.Kill(int(call.thread), unix.SIGKILL) // it fails only if the process has died already
		return nil
	default:
		answer.negatedErrno = -int32(fault.Errno)
	}

	delay := time.Duration(in.syncDelay.Load())
	if delay > 0 && (call.number == unix.SYS_FSYNC || call.number == unix.SYS_FDATASYNC) {
		delayed.Go(func() {
			time.Sleep(delay)
			_ = ioctl(listener, unix.SECCOMP_IOCTL_NOTIF_SEND, unsafe.Pointer(&answer)) // the caller may have been killed
		})
		return nil
	}

	if strikes && call.number == unix.SYS_CLOSE {
		if err := releaseFile(listener, &call); err != nil {
			return fmt.Errorf("release a file: %w", err)
		}
	}
	if err := ioctl(listener, unix.SECCOMP_IOCTL_NOTIF_SEND, unsafe.Pointer(&answer)); err != nil {
		return fmt.Errorf("answer a call: %w", err)
	}
	return nil
}

// releaseFile replaces the file that a call closes with /dev/null. Linux releases a file and its locks even if close
// fails, but seccomp can only run a call or fail it.
func releaseFile(listener int, call *request) error {
	null, err := os.Open(os.DevNull)
	if err != nil {
		return err
	}
	defer null.Close()

	replacement := newDescriptor{
		id:          call.id,
		flags:       unix.SECCOMP_ADDFD_FLAG_SETFD,
		source:      uint32(null.Fd()),
		target:      uint32(call.args[0]),
		targetFlags: unix.O_CLOEXEC,
	}
	err = ioctl(listener, unix.SECCOMP_IOCTL_NOTIF_ADDFD, unsafe.Pointer(&replacement))
	if err == unix.ESRCH {
		return nil // the caller was killed meanwhile
	}
	return err
}

// describe returns the call's kind, the absolute path of its file, and its size. The path is not absolute if the call
// concerns no file, as for a socket, or if the caller has died.
func (r *request) describe() (kind, path string, size uint64) {
	info := syscalls[r.number]
	kind = info.kind
	if r.number == unix.SYS_OPENAT && r.args[2]&unix.O_CREAT != 0 {
		kind = "create"
	}
	if info.size != 0 {
		size = r.args[info.size-1]
	}

	if info.path != 0 {
		var err error
		if path, err = readString(int(r.thread), r.args[info.path-1]); err != nil {
			return kind, "", size
		}
	}
	if filepath.IsAbs(path) {
		return kind, path, size
	}

	link := fmt.Sprintf("/proc/%d/cwd", r.thread)
	if info.fd != 0 && int32(r.args[info.fd-1]) != unix.AT_FDCWD {
		link = fmt.Sprintf("/proc/%d/fd/%d", r.thread, int32(r.args[info.fd-1]))
	}
	base, err := os.Readlink(link)
	if err != nil {
		return kind, "", size
	}
	return kind, filepath.Join(strings.TrimSuffix(base, " (deleted)"), path), size
}

// readString returns the path at an address in another process.
func readString(pid int, address uint64) (string, error) {
	buffer := make([]byte, unix.PathMax)
	local := []unix.Iovec{{Base: &buffer[0], Len: unix.PathMax}}

	// The page after the string may be unmapped, which must fail only the second part.
	toPageEnd := unix.PathMax - int(address%unix.PathMax)
	remote := []unix.RemoteIovec{
		{Base: uintptr(address), Len: toPageEnd},
		{Base: uintptr(address) + uintptr(toPageEnd), Len: unix.PathMax - toPageEnd},
	}
	size, err := unix.ProcessVMReadv(pid, local, remote, 0)
	if err != nil {
		return "", fmt.Errorf("read the memory of a process: %w", err)
	}

	text, _, _ := bytes.Cut(buffer[:size], []byte{0})
	return string(text), nil
}

// ioctl repeats a request that a signal has interrupted.
func ioctl(fd int, operation uintptr, argument unsafe.Pointer) error {
	for {
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), operation, uintptr(argument))
		if errno == 0 {
			return nil
		}
		if errno != unix.EINTR {
			return errno
		}
	}
}
