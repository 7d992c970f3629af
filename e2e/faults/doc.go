// Package faults fails each file system call of each operation of the real binary in turn, and checks that qserver
// keeps the rules for disk errors in package storage. Start reading at sweep_test.go.
//
// A scenario is an operation with its set-up and its check. A clean run of it lists its points, which are the calls
// that the operation makes in one directory. A trial runs it again with one fault at one point, heals the disk, and
// checks the result. Package failcall defines points and faults. A trial's name, such as
// start-crash/write:data,tree:2:twice:EIO, says all that is needed to repeat it.
//
// Of a loop of equal reads or writes, only the first two calls, the middle one and the last are points. A trial is
// spared if it would fail the same calls as an earlier one. After each trial:
//
//   - Every confirmed job is there exactly once, and a repair has reported the job that the test corrupted.
//   - Each batch waits for exactly its remaining members, or has one callback with the right result.
//   - The server works again, or has exited with status 74. No I/O error in an fsync of the log was ignored.
//   - Outside a cluster, an unreadable job has ended no server. A queue that withholds its jobs is reported.
//   - A pair has exactly one master, after the manual's steps if qserver follow could not tell the outcome.
//   - No program has called an intact store corrupt, or has changed data while it said that it had not.
//
// The tests need Linux 5.19 or later with seccomp. They cannot fail a read of the tree's memory mapping, or a single
// block for good, so the unit tests of package storage cover those.
//
// CI runs the trials in two lists. testdata/sample.txt is a seeded sample, which is stored because timing can add a few
// points to a clean run. testdata/found.txt has a trial for each bug that was found: add yours. If a change renames or
// removes many points, draw the sample again:
//
//	go test -tags e2e ./e2e/faults -run TestSample -update
//
// The whole sweep runs in "scripts/test sweep". The flag -sweep selects trials by name, and * matches any part of a
// scenario or a fault:
//
//	go test -tags e2e ./e2e/faults -run TestSweep -sweep 'start-crash/write:data,tree:2:twice:EIO' -v
//	go test -tags e2e ./e2e/faults -run TestSweep -sweep 'defrag/*:kill'
package faults
