// Package examples does what a reader of the manual does with the built server. It runs the manual's examples and shell commands,
// takes one job through each client package and plain memcached library, and looks up the errors that those libraries print:
//
//	go test -tags e2e -count=1 ./e2e/examples
//
// These tests depend on the whole binary, and some on the manual's prose, so CI runs them after every change. Keep them quick:
// e2e/workers and e2e/clients test the packages and libraries in depth.
package examples
