// Package jobcommand runs a program once for each job. It is the handler behind qserver work. The Go client's Worker does everything
// that involves the server: reserving jobs, extending leases and reporting results.
//
// Start reading at [Runner.Handle], which turns a command's exit status into the job's result. Each command leads its own process
// group, so that it can be stopped together with its children (process.go). A second process, the guard, kills those groups if the
// worker dies (guard.go). [Check] finds commands that cannot be started, and [CheckScript] those that would succeed without running.
// [SkipsUnendedLine] parses shell code to find a script that would skip a body.
package jobcommand
