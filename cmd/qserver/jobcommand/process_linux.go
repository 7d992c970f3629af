//go:build !portable

package jobcommand

import "syscall"

// killWithParent makes the kernel kill a command, though not its children, when the worker dies. That covers the moment
// before the guard knows the command, and a guard that is killed together with the worker.
func killWithParent(attributes *syscall.SysProcAttr) { attributes.Pdeathsig = syscall.SIGKILL }

// ownExecutable returns the path with which to start the guard. This one names the process "exe", so
// "killall -9 qserver" spares it.
func ownExecutable() (string, error) { return "/proc/self/exe", nil }
