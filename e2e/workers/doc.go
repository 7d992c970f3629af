// Package workers tests the packages under clients/, installed into applications outside the checkout. TestConformance
// runs one table of scenarios against every subject: a language's worker, or a framework on one environment.
// TestAcrossReleases repeats some tests with the packages, and with the server, of [harness.PreviousRelease].
// The tests need the build tag e2e.
//
// Each row of the table names the subjects that run it in CI, and those that run it only if QSERVER_TEST_FULL is set. A framework
// runs the six basic scenarios, and those for which its adapter has code of its own. CI runs each test with one version of a
// framework. A full run repeats CI's scenarios with the other versions, and adds MySQL and the newest Ruby.
//
// The scenarios "limited group" and "cluster", and some tests of each framework, use [harness.Production] through a
// follower, as the user app. The first connects by DNS name, and the second by IP address.
//
// The scenarios "leader: …" use proxies that play the nodes of a cluster. TestLeaderChanges uses a real one.
//
// A subject supplies two programs, which use only the package's public API or the framework's.
//
// # Handler
//
// A job is a byte string. For a framework it is valid UTF-8, and the only argument of a job class or task. The handler:
//
//  1. Appends "start HASH DETAILS\n" to the file $TEST_LOG, in one write. HASH is the job's SHA-256 in hex. DETAILS is
//     the JSON {"queue", "id", "attempt", "trace", "error", "group", "key", "last_attempt", "enqueued_ms"} of the job
//     object; frameworks omit it.
//  2. Acts on the job's prefix, as listed below. Any other job does nothing.
//  3. Appends "end HASH\n".
//
// The prefixes are:
//
//	"wait "    block the thread, in sleeps of 50 ms, until the file named by the rest exists; raise if a sleep ends early
//	"fail "    raise an error whose message is the rest
//	"signal "  append "signal REST PID\n", and send the signal whose number is the rest to the handler's own process
//	"exit"     exit with status 0 in the language's usual way
//	"cancel "  cancel the job's batch on the server whose URL is the rest, and raise "gave up"; frameworks lack this
//	"never "   raise the package's permanent error, caused by an error whose message is the rest; frameworks lack this
//	"later "   raise the package's RetryLater, with the rest as its seconds; frameworks lack this
//	"stop "    wait until the package signals the handler, and append "signaled HASH\n"; then raise, succeed or run
//	           forever, if the rest is "raise", "return" or "ignore"; frameworks lack this
//
// # Producer
//
// The producer keeps one client. Until its standard input ends, it reads one request per line and prints and flushes
// one response. Other output is ignored unless it starts with "{".
//
//	{"queue": "jobs", "bodies": [BASE64, …], "bulk": false, "options": {}}
//	{"ids": ["12", null, …]}  or  {"error": "Class: message"}
//
// Without bulk, there is one body. The options are delay and ttl in whole seconds, priority, dedup, trace, group,
// group_limit, key and unique; frameworks get only delay, and group with a limit of 1. A framework retries a job with a group in its
// own way. An ID is a string or number, or null for a duplicate; frameworks may omit the IDs. With unique, the producer adds the
// jobs, and with cancel it cancels the key's job; the IDs are then the boolean results.
//
// A language's producer also gets the option batch, which its jobs join. With cancel_batch it cancels that batch instead. With
// batch_info, the IDs are the batch's state and whether it was canceled. Its option at is a Unix time in whole seconds.
package workers
