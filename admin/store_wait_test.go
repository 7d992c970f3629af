package admin_test

import (
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"qserver/access"
	"qserver/admin/api"
	"qserver/internal/apitypes"
	"qserver/storage"
)

// connect opens a session of the named worker on the host 10.0.0.1.
func (s *scenario) connect(name string, port int) *storage.Session {
	session := s.store.NewSession()
	session.SetClient(storage.Client{Address: fmt.Sprint("10.0.0.1:", port), Name: name})
	return session
}

// waitForStore repeats a session's hint for the queue q, once a minute.
func (s *scenario) waitForStore(session *storage.Session, store string, minutes int) {
	session.SetStoreWait([]byte("q"), store)
	for range minutes {
		time.Sleep(time.Minute)
		session.SetStoreWait([]byte("q"), store)
	}
}

func TestStoreWaitExplainsProblems(t *testing.T) {
	const (
		waits  = "web-1:42 is waiting for the database"
		repair = waits + "; make sure that the database accepts writes"
	)
	hold := func(s *scenario, name string, port int) {
		s.worker = s.connect(name, port)
		s.take(storage.ReserveOptions{})
		s.must(s.put(storage.PutRequest{}))
	}

	for _, tt := range []struct {
		name, wait, problem string
		cause               func(s *scenario)
	}{
		{"the hint has just arrived", waits, "", func(s *scenario) {
			s.waitForStore(s.connect("web-1:42", 1), "database", 0)
		}},
		{"the worker holds nothing", waits, "no_worker: " + repair, func(s *scenario) {
			hold(s, "web-1:42", 1)
			s.worker.Close()
			s.waitForStore(s.connect("web-1:42", 2), "database", 2)
		}},
		{"another worker has left", waits, "no_worker: " + repair + ", and start any other workers that should be running", func(s *scenario) {
			hold(s, "web-2:7", 1)
			s.worker.Close()
			s.waitForStore(s.connect("web-1:42", 2), "database", 2)
		}},
		{"another of its connections holds jobs", waits, "stuck: " + repair, func(s *scenario) {
			hold(s, "web-1:42", 1)
			s.waitForStore(s.connect("web-1:42", 2), "database", 6)
		}},
		{"another worker hangs", waits, "stuck: " + repair + ", and restart the other workers if they hang", func(s *scenario) {
			hold(s, "web-2:7", 1)
			s.waitForStore(s.connect("web-1:42", 2), "database", 6)
		}},
		{"the other workers are healthy", waits, "", func(s *scenario) {
			waiting := s.connect("web-1:42", 1)
			for range 10 {
				s.waitForStore(waiting, "database", 1)
				s.succeed(1)
			}
		}},
		{"the hint is stale", "", "stuck: restart the workers that hang", func(s *scenario) {
			hold(s, "web-1:42", 1)
			s.waitForStore(s.worker, "database", 6)
			time.Sleep(90 * time.Second)
		}},
		{"the connection has closed", "", "no_worker: start the queue's workers", func(s *scenario) {
			waiting := s.connect("web-1:42", 1)
			s.waitForStore(waiting, "database", 2)
			waiting.Close()
		}},
		{"the server has been a slave", "", "", func(s *scenario) {
			s.waitForStore(s.worker, "database", 0)
			s.must(s.store.StepDown("master:1978"))
			s.waitForStore(s.worker, "redis", 0)
			s.must(s.store.Promote())
		}},
		{"a worker has no name", "10.0.0.1:1 is waiting for the result backend", "", func(s *scenario) {
			s.waitForStore(s.connect("", 1), "results", 0)
		}},
		{"several wait", "a and 2 more workers are waiting for the database or Redis", "", func(s *scenario) {
			s.waitForStore(s.connect("c", 1), "redis", 0)
			for i, name := range []string{"b", "a", "a"} {
				s.waitForStore(s.connect(name, 2+i), "database", 0)
			}
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			runScenario(t, func(s *scenario) {
				s.must(s.put(storage.PutRequest{}))
				tt.cause(s)

				var summary apitypes.Summary
				var queue apitypes.Queue
				var workers apitypes.Workers
				s.get("summary", &summary)
				s.get("queues/q", &queue)
				s.get("workers", &workers)

				waitsByPath := map[string]*apitypes.StoreWait{"summary": nil, "queues/q": queue.StoreWait, "workers": workers.StoreWait}
				if len(summary.StoreWaits) > 0 {
					waitsByPath["summary"] = &summary.StoreWaits[0].StoreWait
				}
				for path, wait := range waitsByPath {
					got := ""
					if wait != nil {
						got = wait.Text
					}
					if got != tt.wait {
						s.Errorf("%s: got the wait %q, want %q", path, got, tt.wait)
					}
				}

				var problems []string
				for _, problem := range summary.Problems {
					problems = append(problems, problem.Kind+": "+problem.Advice)
				}
				if got := strings.Join(problems, "\n"); got != tt.problem {
					s.Errorf("got the problems %q, want %q", got, tt.problem)
				}
			})
		})
	}
}

func TestStoreWaitsOfManyQueuesAreCounted(t *testing.T) {
	runScenario(t, func(s *scenario) {
		for i := range 7 {
			name := fmt.Append(nil, "q", i)
			for range i + 1 {
				_, err := s.worker.Enqueue(name, storage.PutRequest{})
				s.must(err)
			}
			s.worker.SetStoreWait(name, "redis")
		}
		s.must(s.worker.Commit())

		before := s.store.Stats().MemoryBytes
		s.worker.SetStoreWait([]byte("missing"), "redis")
		if after := s.store.Stats().MemoryBytes; after <= before {
			s.Errorf("a hint changed the counted memory from %d to %d bytes, want an increase", before, after)
		}

		var summary apitypes.Summary
		s.get("summary", &summary)
		if waits := summary.StoreWaits; len(waits) != 5 || waits[0].Queue != "q6" || summary.MoreStoreWaits != 2 {
			s.Errorf("got %+v and %d more, want five from q6 on, and 2 more", waits, summary.MoreStoreWaits)
		}
	})
}

func TestStoreWaitsNeedCount(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.must(s.put(storage.PutRequest{}))
		s.waitForStore(s.connect("web-1:42", 1), "database", 2)
		handler := api.New(api.Options{Store: s.store})

		for granted, want := range map[string]bool{"count=q": true, "count=mail.*": false} {
			permissions, err := access.Parse(granted)
			s.must(err)
			ctx := access.WithUser(s.Context(), access.User{Name: "ann", Permissions: permissions})

			for _, path := range []string{"summary", "queues", "workers"} {
				w := httptest.NewRecorder()
				handler.ServeHTTP(w, httptest.NewRequestWithContext(ctx, "GET", "/api/v1/"+path, nil))
				if got := strings.Contains(w.Body.String(), "web-1:42"); got != want || w.Code != 200 {
					s.Errorf("%s with %s names the worker: %t, want %t; status %d", path, granted, got, want, w.Code)
				}
			}
		}
	})
}

func TestWorkerThatWaitsForStoreIsNotMissing(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.worker = s.connect("holds", 1)
		s.take(storage.ReserveOptions{})
		s.waitForStore(s.worker, "database", 0)
		s.waitForStore(s.connect("idle", 2), "database", 0)

		var workers apitypes.Workers
		s.get("workers", &workers)
		if need := workers.Need; len(need) != 1 || need[0].There != 1 || need[0].WaitingForStore != 1 {
			s.Errorf("got the needs %+v, want one worker there and one more that waits", need)
		}
	})
}
