//go:build !portable

package turns

import "syscall"

// yieldCores lowers the priority of this thread alone. With 10 it gets a tenth of a core that others want, too.
func yieldCores() {
	_ = syscall.Setpriority(syscall.PRIO_PROCESS, syscall.Gettid(), 10) // without it the work is done all the same
}
