//go:build e2e

package workers

import (
	"os/exec"
	"strconv"
	"testing"

	"qserver/e2e/support/harness"
)

// subject is a worker or framework under test. The package comment specifies its programs.
type subject struct {
	name      string     // such as "php" or "laravel-stable"
	kind      subjectSet // one bit, or none if the subject is not registered
	framework bool
	env       harness.Environment // of a framework

	// These return a command that is not yet started, or end the test if a tool is missing. They are called
	// concurrently. The process must be the program itself: a wrapper has to exec it. A nil Env means harness.Environ.
	worker   func(t *testing.T, o workerOptions) *exec.Cmd
	producer func(t testing.TB, url string) *exec.Cmd

	lacks map[feature]string // what the framework or language does not allow, and why
}

// repeats reports whether the subject is another version of a framework. The main version is the one in Debian stable.
func (s subject) repeats() bool { return s.framework && s.env.Repeats(harness.Stable) }

// subjectSet selects subjects. All versions of a framework have the same bit.
type subjectSet uint

const (
	onGo subjectSet = 1 << iota
	onNode
	onNodeFunction
	onPHP
	onPython
	onRuby
	onCelery
	onLaravel
	onRails
	onSymfony

	onLanguages  = onGo | onNode | onNodeFunction | onPHP | onPython | onRuby
	onFrameworks = onCelery | onLaravel | onRails | onSymfony
	onAll        = onLanguages | onFrameworks

	// Node's two subjects share their client, and the worker's network code. node-function has more connections to lose.
	onClients  = onLanguages &^ onNodeFunction
	onNetworks = onLanguages &^ onNode

	// onOwnLoops are the frameworks whose own worker takes the jobs. Rails runs in a subclass of Ruby's.
	onOwnLoops = onFrameworks &^ onRails
	// onProcessTokens are the workers that reserve all their concurrent jobs in one process.
	onProcessTokens = onLanguages &^ onPHP
)

func (s subject) in(set subjectSet) bool { return s.kind&set != 0 }

var subjects []subject

// register adds a subject to the conformance suite. Call it from init.
func register(s subject) { subjects = append(subjects, s) }

// feature is a behavior that a subject may lack.
type feature string

const (
	exitReason       feature = "a reason for exit in a job"
	undisturbedSleep feature = "a sleep that SIGTERM does not interrupt"
	groupSignal      feature = "a graceful stop on a signal to the process group"
	leaseExtension   feature = "lease extension"
	jobTimeout       feature = "a job timeout"
	queueBackoff     feature = "retries with the queue's backoff"
	backoffOption    feature = "a backoff option"
	concurrency      feature = "concurrent jobs in one worker"
	queueOrder       feature = "queues in priority order"
	bulkEnqueue      feature = "bulk enqueue"
	oneRoundTrip     feature = "one round trip per job"
	nameOption       feature = "a worker name option"
)

// workerOptions configures a worker. Zero values keep the package's defaults, except that concurrency defaults to 1, or
// to 2 for node-function.
type workerOptions struct {
	url                     string
	queues                  []string
	concurrency             int
	lease, timeout, backoff int // seconds
	shutdownTimeout         int // seconds
	name                    string

	// retry is for frameworks that count attempts themselves. If it is set, they allow at least 100. Otherwise they
	// allow one, and a failed job must become a dead letter in a queue with max_deliveries=1.
	retry bool
}

// args returns the arguments of a qserver-worker command.
func (o workerOptions) args(handler string) []string {
	args := []string{"--url", o.url}
	numbers := map[string]int{"--concurrency": o.concurrency, "--lease": o.lease, "--timeout": o.timeout, "--backoff": o.backoff,
		"--shutdown-timeout": o.shutdownTimeout}
	for flag, n := range numbers {
		if n != 0 {
			args = append(args, flag, strconv.Itoa(n))
		}
	}
	if o.name != "" {
		args = append(args, "--name", o.name)
	}
	return append(append(args, handler), o.queues...)
}
