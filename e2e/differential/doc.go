// Package differential runs the same application and scenario on Redis and on qserver, and compares the outcomes. The
// conformance suite in e2e/workers checks qserver's own contract; here, Redis is the control. The tests need the build tag e2e.
//
// # Applications
//
// Each framework has one application in testdata. Its programs get these variables:
//
//	TEST_BACKEND  "redis" or "qserver"
//	TEST_URL      the server's URL, with that word as its scheme
//	TEST_LOG      a file to which they append one line per event, each in one write
//	TEST_DIR      a directory for gates and for the application's own state
//
// A gate is a file in TEST_DIR. A job waits until it exists, and the scenario creates it. Scenarios order their events with
// gates, never with sleeps.
//
// # Outcomes
//
// A scenario's outcome is its list of events, in which a run of N equal events is written "EVENT xN". Many faults need a
// backlog to show, so every scenario has other jobs behind the ones it tests. Their events start with "backlog".
//
// Each scenario records its outcome on Redis. qserver must have the same one, unless the scenario declares an improvement, or
// a limit that the framework's page states. limits_test.go checks those quotes, and needs no build tag.
//
// CI plays the scenarios on qserver. A full run also plays them on Redis, which verifies the recorded outcomes.
//
// # Outages
//
// outageTable breaks an application's PostgreSQL or Redis in each way for ten seconds, and counts the jobs that fail or vanish.
// The control keeps its queue in that store. CI plays one row for each framework, and a full run all of them.
//
// TestRetriesInAnOutage stops PostgreSQL while the backlog consists of each framework's own retries.
//
// TestRetriesThroughCrashes kills qserver under jobs that retry themselves, and counts them.
//
// bystanderTable is outageTable's second half, in which a store only appears to be down. One job fails, and the ten behind it
// must run within ten seconds. Its control is release 1.6 of the client packages, which check no store.
//
// # The frameworks' records
//
// TestRecord needs no Redis. Each application boots once, runs the jobs in its file named "record", and notes every attempt as
// the framework reports it. qserver's job log and the statistics of its job classes must agree with that.
//
// # Adding a scenario
//
// Add it to the framework's table without the field want, and play it on Redis:
//
//	QSERVER_TEST_FULL=1 go test -v -tags e2e -count=1 ./e2e/differential -run TestRails/SIGTERM
//
// The test fails and prints the outcome. Check that, and copy it into want. The same command without the variable then plays the
// scenario on qserver.
package differential
