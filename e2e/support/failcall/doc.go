// Package failcall makes chosen system calls of an unmodified program fail. An [Injector] watches one directory, and a
// [Fault] says which call in it fails, and how. Start reading at injector.go.
//
//	disk := failcall.New(t, dir)
//	disk.Arm(fault)
//	argv := disk.Command("qserver", "check", dir) // run this like any other command
//	calls := disk.Disarm()
//
// The command starts the test binary again as a launcher, so TestMain must call [Main]. The launcher installs a seccomp
// filter, passes the filter's listener to the test, and then becomes the program. From then on, the kernel asks the
// test about each file system call of the program and its children. Calls outside the directory always proceed.
//
// It needs Linux 5.19 or later on amd64 or arm64, but no privileges. It cannot fail the reads of a mapped file, which
// are not system calls. A failed call has no effect at all, except that a failed close still releases its file.
package failcall
