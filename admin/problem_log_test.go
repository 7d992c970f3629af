package admin_test

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"qserver/admin"
	"qserver/internal/apitypes"
	"qserver/storage"
)

// loggedScenario is a scenario whose problems are logged. Its server does not listen.
type loggedScenario struct {
	*scenario
	demoted  atomic.Bool
	ofServer atomic.Pointer[[]apitypes.Problem]
	silent   atomic.Bool                   // the query for the server's problems does not return
	stats    atomic.Pointer[storage.Stats] // replaces the store's, unless nil

	mu    sync.Mutex
	lines []string
}

type demotableStore struct {
	*storage.Store
	demoted *atomic.Bool
	stats   *atomic.Pointer[storage.Stats]
}

func (s demotableStore) Stats() storage.Stats {
	if st := s.stats.Load(); st != nil {
		return *st
	}
	return s.Store.Stats()
}

func (s demotableStore) Writable() error {
	if s.demoted.Load() {
		return storage.ErrReadOnly
	}
	return s.Store.Writable()
}

func runLogged(t *testing.T, run func(*loggedScenario)) {
	runScenario(t, func(base *scenario) {
		ctx, cancel := context.WithCancel(base.Context())
		defer cancel()
		s := &loggedScenario{scenario: base}
		s.report()
		s.server = &admin.Server{Log: slog.New(slog.NewTextHandler(s, nil)), Problems: func() []apitypes.Problem {
			if s.silent.Load() {
				<-ctx.Done()
			}
			return *s.ofServer.Load()
		}}
		s.server.Attach(demotableStore{s.store, &s.demoted, &s.stats})
		go s.server.LogProblems(ctx, func(p *apitypes.Problem) (string, string) {
			if p.Job != 0 {
				return fmt.Sprint("job ", p.Job), p.Command
			}
			return p.Text, p.Command
		})
		run(s)
	})
}

func (s *loggedScenario) report(problems ...apitypes.Problem) { s.ofServer.Store(&problems) }

func (s *loggedScenario) Write(line []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if strings.Contains(string(line), "problem") {
		s.lines = append(s.lines, strings.ReplaceAll(string(line), `"`, ""))
	}
	return len(line), nil
}

// after waits, and then expects one new line for each text.
func (s *loggedScenario) after(d time.Duration, want ...string) {
	s.Helper()
	time.Sleep(d)
	synctest.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.EqualFunc(s.lines, want, strings.Contains) {
		s.Fatalf("want lines with %q, got:\n%s", want, strings.Join(s.lines, ""))
	}
	s.lines = nil
}

func (s *loggedScenario) bury() {
	s.succeed(1)
	s.call("PATCH", "settings", `{"max_deliveries": 1}`)
	s.fail(1, "boom", 0)
}

func TestProblemLog(t *testing.T) {
	for name, run := range map[string]func(*loggedScenario){
		"a more severe problem ends no other": func(s *loggedScenario) {
			s.bury()
			s.after(time.Second, "command=qserver dead q")
			s.must(s.put(storage.PutRequest{}))
			s.after(10*time.Minute, "WARN msg=problem began kind=no_worker queue=q")
			s.succeed(1)
			s.after(11*time.Second, "INFO msg=problem ended kind=no_worker queue=q lasted=8m59s")
		},
		"a pause ends no problem": func(s *loggedScenario) {
			s.must(s.put(storage.PutRequest{}))
			s.after(2*time.Minute, "began kind=no_worker")
			s.call("POST", "pause", `{}`)
			s.after(time.Minute, "command=qserver resume q")
			s.after(time.Hour, "WARN msg=problem changed kind=paused")
		},
		"a lost leadership ends no problem": func(s *loggedScenario) {
			s.must(s.put(storage.PutRequest{}))
			s.report(apitypes.Problem{Kind: "follower", Server: "b"})
			s.after(2*time.Minute, "began kind=follower server=b", "began kind=no_worker")
			s.demoted.Store(true)
			s.report()
			s.after(time.Minute, "no longer tracked", "no longer tracked")
		},
		"a problem gets worse": func(s *loggedScenario) {
			s.report(apitypes.Problem{Kind: "disk", Level: "warn", Text: "9 MB free"})
			s.after(time.Minute, "began kind=disk")
			s.report(apitypes.Problem{Kind: "disk", Level: "warn", Text: "8 MB free"})
			s.after(time.Minute)
			s.report(apitypes.Problem{Kind: "disk", Level: "stop", Text: "full"})
			s.after(time.Minute, "changed kind=disk problem=full")
		},
		"flapping": func(s *loggedScenario) {
			for range 30 {
				s.report(apitypes.Problem{Kind: "connections"})
				time.Sleep(20 * time.Second)
				s.report()
				time.Sleep(20 * time.Second)
			}
			s.after(0, "began", "ended", "began")
			s.after(5*time.Minute, "ended")
		},
		"a silent peer delays no queue's problem": func(s *loggedScenario) {
			s.silent.Store(true)
			s.after(time.Minute)
			s.bury()
			s.after(time.Second, "began kind=dead")
		},
		"many queues": func(s *loggedScenario) {
			for i := range 601 {
				_, err := s.worker.Enqueue(fmt.Appendf(nil, "n%03d", min(i, 599)), storage.PutRequest{})
				s.must(err)
			}
			s.must(s.worker.Commit())
			s.after(90*time.Second, slices.Concat([]string{"queue=n599"}, slices.Repeat([]string{"began"}, 19), []string{"kind=no_worker queues=580"})...)
			s.bury()
			s.after(time.Second, "began kind=dead")
			time.Sleep(30 * time.Minute)
			s.after(0, slices.Repeat([]string{"kind=no_worker"}, 480+24)...)
		},
		"refusals for a queue that does not exist": func(s *loggedScenario) {
			s.store.CountQuietRefusal([]byte("new"), "client", "read-only")
			s.after(time.Second, "began kind=refused queue=new")
			s.after(6*time.Minute, "ended kind=refused queue=new")
		},
		"memory problems of the server and the store end together": func(s *loggedScenario) {
			s.report(apitypes.Problem{Kind: "memory"})
			s.after(time.Minute, "began kind=memory")
			s.stats.Store(&storage.Stats{QueuesFull: true})
			s.report()
			s.after(2*time.Minute, "changed kind=memory", "changed kind=memory", "changed kind=memory problem=the limit on queues")
			s.stats.Store(nil)
			s.after(time.Minute, "ended kind=memory")
		},
		"two causes of refusals without a queue": func(s *loggedScenario) {
			s.store.CountQuietRefusal(nil, "client", "read-only")
			s.stats.Store(&storage.Stats{LastRefused: time.Now()})
			s.after(4*time.Minute, "began kind=refused", "began kind=refused")
			s.after(2*time.Minute, "ended kind=refused")
		},
		"a supervisor restarts a crashing worker every second": func(s *loggedScenario) {
			s.succeed(100)
			s.call("PATCH", "settings", `{"backoff": "none"}`)
			for range 6 {
				s.take(storage.ReserveOptions{})
				s.crash()
				time.Sleep(time.Second)
			}
			s.after(0, "kind=failing queue=q problem=job 101 advice=bury the job and limit retries show_error=qserver top command=qserver set q max_deliveries=5\n")
		},
	} {
		t.Run(name, func(t *testing.T) { runLogged(t, run) })
	}
}

func TestJobIsNamedOnlyWhileItSpins(t *testing.T) {
	for name, stop := range map[string]func(*scenario){
		"acked": func(s *scenario) { s.succeed(1) },
		"delayed": func(s *scenario) {
			s.fail(1, "boom", time.Second)
			time.Sleep(2 * time.Second)
			s.take(storage.ReserveOptions{})
		},
		"purged": func(s *scenario) { s.call("POST", "actions", `{"do": "purge"}`) },
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(s *scenario) {
				s.fail(20, "boom", 0)
				time.Sleep(time.Minute)
				if q, _ := s.store.Queue([]byte("q")); q.SpinningJob != 1 || q.SpinningAttempts != 20 {
					s.Errorf("want job 1 with 20 attempts: %+v", q.Health)
				}
				stop(s)
				s.must(s.put(storage.PutRequest{}))
				if q, _ := s.store.Queue([]byte("q")); q.SpinningJob != 0 {
					s.Errorf("want no job: %+v", q.Health)
				}
			})
		})
	}
}

func TestQuietRefusalsAreBounded(t *testing.T) {
	runScenario(t, func(s *scenario) {
		for i := range 1000 {
			s.store.CountQuietRefusal(fmt.Append(nil, i), "client", strings.Repeat("x", 8000))
		}
		if got := s.store.QuietRefusalsWithoutQueue(); len(got) != 65 || got[0].Queue != "" || got[0].Count != 936 || len(got[0].Reason) != 300 {
			s.Errorf("%d entries, the first %+v", len(got), got[0])
		}
		time.Sleep(6 * time.Minute)
		s.store.CountQuietRefusal([]byte("late"), "client", "why")
		if got := s.store.QuietRefusalsWithoutQueue(); len(got) != 1 || got[0].Queue != "late" {
			s.Errorf("old entries made no room: %+v", got)
		}
	})
}
