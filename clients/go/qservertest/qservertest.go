//go:build unix

// Package qservertest runs a private server for an application's tests. It is the real one, so keys, groups and batches
// work as in production. Call [Start], and run the jobs with [qserver.Worker.Drain].
//
// Importing the package disables the QSERVER_URL and QSERVER_ADMIN that the tests have inherited, also for their child
// processes, so that none reaches a real server by accident.
package qservertest

import (
	"context"
	"fmt"
	"maps"
	"net/url"
	"os"
	"regexp"
	"slices"
	"testing"
	"time"

	qserver "qserver/clients/go"
	"qserver/clients/go/internal/testlink"
)

func init() {
	testlink.Active.Store(true)

	// Nothing can listen on these addresses. Without the variables, the defaults would apply.
	os.Setenv("QSERVER_URL", socketURL(os.DevNull)+"?retry=0")
	os.Setenv("QSERVER_ADMIN", "127.0.0.1:0")
	os.Setenv("QSERVER_CONFIG", os.DevNull)
	for _, name := range []string{"QSERVER_ADMIN_CA", "QSERVER_TOKEN", "QSERVER_REPL_SECRET_FILE"} {
		os.Unsetenv(name)
	}
}

func socketURL(path string) string { return "qserver://" + url.PathEscape(path) }

// Server is one test's server. Its methods end the test that they are given if a request fails.
type Server struct {
	Client     *qserver.Client
	URL        string // for an application that creates its own client
	Admin      string // the address of the HTTP port
	DrainLimit int    // the most jobs that one Drain runs; 1,000 at the start
}

// Start runs QSERVER_BIN, or else qserver from PATH, with empty data. Parallel tests can each have a server.
//
// The server ends with the test, after the cleanups that are registered later, or else with this process.
func Start(t testing.TB) *Server {
	t.Helper()
	socket, admin, err := startProcess(t)
	check(t, err)

	s := &Server{URL: socketURL(socket), Admin: admin, DrainLimit: 1000}
	t.Cleanup(testlink.Add(socket, &testlink.Server{AwaitCallbacks: s.awaitCallbacks, DrainLimit: &s.DrainLimit}))

	s.Client, err = qserver.NewClient(s.URL)
	check(t, err)
	t.Cleanup(func() { s.Client.Close() })
	return s
}

// State selects jobs in [Server.Jobs] and [Server.Bodies].
type State string

// A waiting job is Ready or Delayed.
const (
	Ready   State = "ready"
	Delayed State = "delayed"
	Dead    State = "dead"
)

// Job is a job that the server holds.
type Job struct {
	Body, Group, Key string
	Due              time.Time // zero unless the job is delayed
}

// Bodies returns the bodies of [Server.Jobs].
func (s *Server) Bodies(t testing.TB, queue string, states ...State) []string {
	t.Helper()
	var bodies []string
	for _, job := range s.Jobs(t, queue, states...) {
		bodies = append(bodies, job.Body)
	}
	return bodies
}

// Jobs returns a queue's jobs, oldest first, without taking them. The default is the waiting jobs.
func (s *Server) Jobs(t testing.TB, queue string, states ...State) []Job {
	t.Helper()
	ctx := context.Background() // the test's own has ended when its cleanups run
	check(t, s.awaitCallbacks(ctx))
	if len(states) == 0 {
		states = []State{Delayed, Ready} // a job that becomes due between the two lists is in both
	}

	jobs := map[uint64]Job{}
	for _, state := range states {
		listed, err := s.list(ctx, fmt.Sprintf("/api/v1/queue/messages?%s&state=%s", nameParameter(queue), state))
		check(t, err)

		for _, message := range listed.Messages {
			if len(message.Body) < message.Size { // a list cuts long bodies off
				path := fmt.Sprintf("/api/v1/queue/messages/%d/body?%s", message.ID, nameParameter(queue))
				message.Body, err = s.request(ctx, path, "")
				check(t, err)
			}
			if len(message.Body) == message.Size { // or else the job has just left
				jobs[message.ID] = Job{string(message.Body), message.Group, message.Key, message.Due}
			}
		}
	}

	var sorted []Job
	for _, id := range slices.Sorted(maps.Keys(jobs)) {
		sorted = append(sorted, jobs[id])
	}
	return sorted
}

// MakeDue makes a queue's delayed jobs ready, including retries, and returns their number.
func (s *Server) MakeDue(t testing.TB, queue string) int {
	t.Helper()
	ctx := context.Background()
	check(t, s.awaitCallbacks(ctx))

	var action *struct {
		ID    string
		Done  int
		Ended bool
	}
	path := "/api/v1/queue/actions?" + nameParameter(queue)
	check(t, s.requestJSON(ctx, path, `{"do": "redrive", "state": "delayed"}`, &action))
	if action == nil { // there is no such queue
		return 0
	}

	check(t, poll("make the jobs due", func() (bool, error) {
		err := s.requestJSON(ctx, "/api/v1/actions/"+action.ID, "", action)
		return action.Ended, err
	}))
	return action.Done
}

// awaitCallbacks is needed because the server enqueues a batch's callback, and removes canceled members, shortly after
// it has replied.
func (s *Server) awaitCallbacks(ctx context.Context) error {
	return poll("finish a batch", func() (bool, error) {
		listed, err := s.list(ctx, "/api/v1/batches")
		return !slices.ContainsFunc(listed.Batches, batch.isFinishing), err
	})
}

var braces = regexp.MustCompile(`^\{(.+)\}$`)

// nameParameter returns a query parameter, because a path cannot name every queue. Only the memcached port drops a
// name's braces.
func nameParameter(queue string) string {
	return "name=" + url.QueryEscape(braces.ReplaceAllString(queue, "$1"))
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("qservertest: %v", err)
	}
}
