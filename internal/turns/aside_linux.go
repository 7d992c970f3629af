//go:build !portable

package turns

import "syscall"

// lowerPriority lowers the priority of the calling thread. At nice 10, it gets about a tenth of a contended core.
func lowerPriority() {
	const nice = 10
	_ = syscall.Setpriority(syscall.PRIO_PROCESS, syscall.Gettid(), nice) // on failure, it runs at normal priority
}
