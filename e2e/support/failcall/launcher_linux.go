//go:build amd64 || arm64

package failcall

import (
	"fmt"
	"maps"
	"os"
	"runtime"
	"slices"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"
)

// syscallInfo describes a system call by the positions of its arguments. They count from 1, and 0 means none.
type syscallInfo struct {
	kind string
	fd   int // the file, or the directory in which a relative path starts
	path int
	size int
}

// syscalls lists the calls that the filter reports. Go uses only the forms that both architectures have.
var syscalls = map[int32]syscallInfo{
	unix.SYS_OPENAT:          {kind: "open", fd: 1, path: 2}, // or "create", depending on its flags
	unix.SYS_CLOSE:           {kind: "close", fd: 1},
	unix.SYS_NEWFSTATAT:      {kind: "stat", fd: 1, path: 2},
	unix.SYS_STATX:           {kind: "stat", fd: 1, path: 2},
	unix.SYS_FACCESSAT:       {kind: "access", fd: 1, path: 2},
	unix.SYS_FACCESSAT2:      {kind: "access", fd: 1, path: 2},
	unix.SYS_FSTAT:           {kind: "fstat", fd: 1},
	unix.SYS_STATFS:          {kind: "statfs", path: 1},
	unix.SYS_FSTATFS:         {kind: "statfs", fd: 1},
	unix.SYS_READLINKAT:      {kind: "readlink", fd: 1, path: 2},
	unix.SYS_GETDENTS64:      {kind: "list", fd: 1},
	unix.SYS_LSEEK:           {kind: "seek", fd: 1},
	unix.SYS_MMAP:            {kind: "mmap", fd: 5},
	unix.SYS_FLOCK:           {kind: "lock", fd: 1},
	unix.SYS_READ:            {kind: "read", fd: 1, size: 3},
	unix.SYS_PREAD64:         {kind: "read", fd: 1, size: 3},
	unix.SYS_PREADV:          {kind: "read", fd: 1},
	unix.SYS_SENDFILE:        {kind: "read", fd: 2, size: 4},
	unix.SYS_WRITE:           {kind: "write", fd: 1, size: 3},
	unix.SYS_PWRITE64:        {kind: "write", fd: 1, size: 3},
	unix.SYS_WRITEV:          {kind: "write", fd: 1},
	unix.SYS_PWRITEV:         {kind: "write", fd: 1},
	unix.SYS_SPLICE:          {kind: "write", fd: 3, size: 5},
	unix.SYS_COPY_FILE_RANGE: {kind: "write", fd: 3, size: 5},
	unix.SYS_FSYNC:           {kind: "sync", fd: 1},
	unix.SYS_FDATASYNC:       {kind: "sync", fd: 1},
	unix.SYS_SYNC_FILE_RANGE: {kind: "sync", fd: 1},
	unix.SYS_FALLOCATE:       {kind: "allocate", fd: 1},
	unix.SYS_FTRUNCATE:       {kind: "truncate", fd: 1},
	unix.SYS_TRUNCATE:        {kind: "truncate", path: 1},
	unix.SYS_MKDIRAT:         {kind: "mkdir", fd: 1, path: 2},
	unix.SYS_RENAMEAT:        {kind: "rename", fd: 1, path: 2},
	unix.SYS_RENAMEAT2:       {kind: "rename", fd: 1, path: 2},
	unix.SYS_LINKAT:          {kind: "link", fd: 3, path: 4},
	unix.SYS_UNLINKAT:        {kind: "unlink", fd: 1, path: 2},
	unix.SYS_FCHMOD:          {kind: "chmod", fd: 1},
	unix.SYS_FCHMODAT:        {kind: "chmod", fd: 1, path: 2},
	unix.SYS_FCHMODAT2:       {kind: "chmod", fd: 1, path: 2},
	unix.SYS_FCHOWN:          {kind: "chown", fd: 1},
	unix.SYS_FCHOWNAT:        {kind: "chown", fd: 1, path: 2},
}

// probe returns the reason why this machine cannot run an injector, or nil.
func probe() error {
	// At these levels, only root, or nobody, may read the paths in a child's memory.
	scope, _ := os.ReadFile("/proc/sys/kernel/yama/ptrace_scope") // the file is missing without Yama
	level := strings.TrimSpace(string(scope))
	if level == "3" || (level == "2" && os.Geteuid() != 0) {
		return fmt.Errorf("kernel.yama.ptrace_scope is %s", level)
	}

	// Some containers forbid the call that reads them.
	_, err := readString(os.Getpid(), uint64(uintptr(unsafe.Pointer(&syscalls))))
	if err != nil {
		return err
	}

	// Nobody answers this filter, so it reports only a call that this process never makes.
	sockets, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM, 0)
	if err != nil {
		return err
	}
	return installFilter([]int32{unix.SYS_LINKAT}, sockets[0])
}

// launch puts this process under the injector that listens on socket, and replaces it with the program.
func launch(socket string, argv []string) error {
	injector, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	if err := unix.Connect(injector, &unix.SockaddrUnix{Name: socket}); err != nil {
		return fmt.Errorf("connect to %s: %w", socket, err)
	}

	if err := installFilter(slices.Collect(maps.Keys(syscalls)), injector); err != nil {
		return err
	}
	return fmt.Errorf("run %s: %w", argv[0], unix.Exec(argv[0], argv, os.Environ()))
}

// installFilter makes the kernel report these calls of the current thread, and sends the listener over a socket. It
// locks the goroutine to that thread, because a program inherits the filter only from the thread that executes it.
func installFilter(numbers []int32, socket int) error {
	runtime.LockOSThread()
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return fmt.Errorf("give up new privileges: %w", err)
	}

	// The filter loads the call's number, and jumps to its last instruction if that is in the list.
	filter := []unix.SockFilter{{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}}
	for i, number := range numbers {
		toLast := uint8(len(numbers) - i)
		filter = append(filter, unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ, K: uint32(number), Jt: toLast})
	}
	filter = append(filter,
		unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
		unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF})
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}

	rights := unix.UnixRights(-1)
	listener := (*int32)(unsafe.Pointer(&rights[unix.CmsgLen(0)]))
	message := unix.Msghdr{
		Iov:        &unix.Iovec{Base: new(byte), Len: 1},
		Iovlen:     1,
		Control:    &rights[0],
		Controllen: uint64(len(rights)),
	}

	if errno := filterAndSend(&program, listener, socket, &message); errno != 0 {
		return fmt.Errorf("no seccomp listener (it needs Linux 5.19, and gVisor has none): %w", errno)
	}
	return nil
}

// filterAndSend installs a filter, stores its listener in a field of the message, and sends that. Go's runtime must not
// get the thread in between: nobody could answer a call of its own, such as mmap. The directive rules out preemption.
//
//go:nosplit
func filterAndSend(program *unix.SockFprog, listener *int32, socket int, message *unix.Msghdr) unix.Errno {
	// Without the second flag, Go's preemption signals would restart reported calls, which would then count twice.
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
	const setFilter = unix.SECCOMP_SET_MODE_FILTER
	fd, _, errno := unix.RawSyscall(unix.SYS_SECCOMP, setFilter, flags, uintptr(unsafe.Pointer(program)))
	if errno != 0 {
		return errno
	}

	*listener = int32(fd)
	_, _, errno = unix.RawSyscall(unix.SYS_SENDMSG, uintptr(socket), uintptr(unsafe.Pointer(message)), 0)
	return errno
}
