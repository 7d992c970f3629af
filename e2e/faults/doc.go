// Package faults fails each file system call of each operation of the real binary in turn, and checks that qserver
// keeps the rules for disk errors in package storage. Start reading at sweep_test.go.
//
// A scenario is an operation with its set-up and its check. A clean run of it lists its points, which are the calls
// that the operation makes in one directory. A trial runs it again with one fault at one point, heals the disk, and
// checks the result. Package failcall defines points and faults. A trial's name, such as
// start-crash/write:data,tree:2:twice:EIO, says all that is needed to repeat it.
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
