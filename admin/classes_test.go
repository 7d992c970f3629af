package admin_test

import (
	"context"
	"fmt"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"qserver/access"
	"qserver/admin"
	"qserver/admin/api"
	"qserver/internal/apitypes"
	"qserver/storage"
	"qserver/storage/queue"
)

var failuresOf = map[string]queue.Report{
	"dead":     {Cause: queue.CauseFailed, Retry: queue.RetryNever, Error: []byte("boom")},
	"retrying": {Cause: queue.CauseFailed, Retry: queue.RetryAfterDelay, Delay: 24 * time.Hour, Error: []byte("boom")},
}

// failJobs leaves n jobs of a class dead or retrying.
func (s *scenario) failJobs(n int, class, state string) {
	for range n {
		s.putJob(class)
		s.must(s.worker.End([]byte("q"), s.take(storage.ReserveOptions{}), failuresOf[state]))
		s.must(s.worker.Commit())
	}
}

// getAs returns the response to a user with these permissions.
func (s *scenario) getAs(permissions, path string) string {
	parsed, err := access.Parse(permissions)
	s.must(err)
	w, ctx := httptest.NewRecorder(), access.WithUser(s.Context(), access.User{Name: "ann", Permissions: parsed})
	api.New(api.Options{Store: s.store}).ServeHTTP(w, httptest.NewRequestWithContext(ctx, "GET", "/api/v1/"+path, nil))
	return w.Body.String()
}

func TestErrorRowsCountEachJobClass(t *testing.T) {
	for state, list := range map[string]string{"dead": "errors", "retrying": "retries"} {
		runScenario(t, func(s *scenario) {
			s.failJobs(2, "PaymentSyncJob", state)
			s.failJobs(3, "SyncJob", state)
			const both = `"classes":[{"class":"SyncJob","count":3},{"class":"PaymentSyncJob","count":2}]`
			s.want("GET "+list, "", 200, `"count":5,`, `"class":"SyncJob",`+both+"}")
			s.want("GET "+list+"?filter=Payment", "", 200, `"count":5,`, both)
			s.want("GET "+list+"?class=SyncJob", "", 200, `"count":3,`, `"sample":3,`, `"classes":[{"class":"SyncJob","count":3}]}`)
			s.want("GET "+list+"?class=Sync", "", 200, `[]`)
			if got := s.getAs("see=*", list+"?class=PaymentSyncJob"); !strings.Contains(got, `"count":2,`) {
				s.Errorf("all queues: %s", got)
			}
			s.want("GET count?classes=true&state="+state, "", 200, `{"count":5,`+both)
			var count apitypes.Count
			s.get("queues/q/count?select=true&classes=true&error=boom&class=SyncJob&state="+state, &count)
			s.want("POST actions", fmt.Sprintf(`{"do":"delete","state":%q,"selection":%q,"filter":{"error":"boom","class":%q}}`, state, count.Selection, count.Class),
				202, `"left":3`)
			s.failJobs(3, "NewJob", state) // the row has its old size again
			s.want("GET "+list, "", 200, `"classes":[{"class":"NewJob","count":3},{"class":"PaymentSyncJob","count":2}]}`)
		})
	}
}

// classScanCounter counts the scans of dead letters, and lowers their limit.
type classScanCounter struct {
	*storage.Store
	scans atomic.Int64
	limit int64
}

func (s *classScanCounter) ErrorClasses(ctx context.Context, name []byte, state storage.MessageState, _ int64) (map[uint64]apitypes.Breakdown, error) {
	s.scans.Add(1)
	return s.Store.ErrorClasses(ctx, name, state, s.limit)
}

func (s *scenario) serve(st admin.Store) {
	s.server = &admin.Server{}
	s.server.Attach(st)
}

func TestPollingReusesClassCountsUntilAnAction(t *testing.T) {
	runScenario(t, func(s *scenario) {
		st := &classScanCounter{Store: s.store, limit: 1e6}
		s.serve(st)
		poll := func(scans int64, want string) {
			s.Helper()
			s.want("GET errors", "", 200, want)
			if st.scans.Load() != scans {
				s.Fatalf("%d scans, want %d", st.scans.Load(), scans)
			}
		}
		s.failJobs(2010, "A", "dead")
		poll(1, `"count":2010}]}`)
		s.succeed(3)
		poll(1, `"count":2010}]}`)
		s.failJobs(1, "B", "dead")
		poll(1, `"count":2010}],"classes_partial":true`)
		time.Sleep(10 * time.Second)
		poll(2, `{"class":"B","count":1}]}`)
		s.want("POST actions", `{"do":"delete","filter":{"class":"B"}}`, 202)
		time.Sleep(time.Second)
		poll(3, `"count":2010}]}`)
	})
}

func TestUnreadJobClassIsNotReportedAbsent(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.serve(&classScanCounter{Store: s.store, limit: 2})
		s.failJobs(3, "A", "dead")
		s.failJobs(1, "B", "dead")
		s.want("GET errors?class=B", "", 200, `"count":0,`, `"classes_partial":true`)
	})
}

func TestSearchIgnoresCaseOnRequest(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.putJob("Mail")
		s.want("GET count?search=mAIL&ignore_case=false", "", 200, `{"count":0,"unread":0,"search":"mAIL"}`)
		s.want("GET count?search=mAIL&ignore_case=true", "", 200, `{"count":1,"unread":0,"search":"mAIL","ignore_case":true}`)
		s.want("GET count?class=mAIL&ignore_case=true", "", 200, `{"count":0,"class":"mAIL"}`)
		s.want("GET count?search=mAIL&ignore_case=yes", "", 400, "true or false")
		s.want("GET messages?search=mAIL&ignore_case=true", "", 200, `"class":"Mail"`, `"ignore_case":true`)
		var all struct{ Messages []apitypes.Message }
		if s.get("search?search=mAIL&ignore_case=true", &all); len(all.Messages) != 1 {
			s.Errorf("found %d messages in all queues, want 1", len(all.Messages))
		}
		s.want("POST actions?ignore_case=true", `{"do":"delete","filter":{"search":"mAIL"}}`, 400, "would be ignored")
		s.want("POST actions", `{"do":"delete","state":"ready","filter":{"ignore_case":true}}`, 400, "filter is empty")
		s.want("POST actions", `{"do":"delete","state":"ready","filter":{"search":"mAIL","ignore_case":true}}`, 202, `"left":1`)
	})
}

func TestJobSelectors(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.putJob("Handled")
		s.ackFailed(1, "boom")
		s.want("GET failures?class=Handled", "", 200, `"count":1`)
		s.want("GET failures?class=Handle", "", 200, `[]`)
		s.putJob(`App\Mail`)
		s.putJob(`App\MailReminder`)
		for _, name := range []string{"class", "search"} {
			for _, path := range []string{"messages", "count", "errors", "retries", "failures", "classes"} {
				s.want("GET "+path+"?"+name+"=", "", 400, name+" is empty")
			}
			s.want("GET count?"+name+"=App%5CMail", "", 200, `{"count":1,`, `"`+name+`":"App\\Mail"}`)
			s.want("GET messages?"+name+"=x", "", 200, `[]`, `"`+name+`":"x"`)
			s.want("GET backlog?"+name+"=x", "", 400, "would be ignored")
			s.want("POST actions?"+name+"=x", `{"do":"purge"}`, 400, "would be ignored")
			s.want("POST actions", `{"do":"purge","filter":{"`+name+`":"x"}}`, 400, "use delete")
			for _, empty := range []string{`""`, `null`} {
				s.want("POST actions", `{"do":"delete","state":"ready","filter":{"`+name+`":`+empty+`}}`, 400, "is empty")
			}
		}
		s.want("GET count?search=+", "", 400, "search is empty")
		s.want("GET errors?search=x", "", 400, "would be ignored")
		s.want("GET backlog?state=live", "", 400, "unknown state")
		s.want("GET backlog", "", 200, `"scanned":2,"total":2`)
		s.want("POST actions", `{"do":"delete","state":"ready","filter":{"class":"App\\Mail","search":"Mail"}}`, 202, `"left":1`)
		s.want("GET backlog", "", 200, `{"classes":[{"class":"App\\MailReminder","count":1}],"scanned":1,"total":1}`)
		var log struct{ Audit []apitypes.Change }
		if s.get("audit?filter=App%5CMail", &log); len(log.Audit) != 1 || log.Audit[0].Text != `1 ready of class "App\Mail" matching a search` {
			s.Errorf("audit log: %+v", log.Audit)
		}
		s.want("POST messages?class=tag", `{"body": ""}`, 200)
	})
}

func TestSearchCoversQueuesAndStates(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.failJobs(1, "Mail", "dead")
		s.failJobs(1, "Mail", "retrying")
		for _, class := range []string{"Mail", "Mail", "Mailer", "Mail"} {
			s.putJob(class)
		}
		s.take(storage.ReserveOptions{})
		for _, queue := range []string{"a%2Fb", "%FF"} {
			askBody(s, s.server, "POST", "/api/v1/queues/"+queue+"/messages", `{"body":"a plain Mail"}`)
		}
		want := []string{"a%2Fb ready", "q ready", "q ready", "q delayed", "q reserved", "q dead", "%FF ready"}
		for _, limit := range []int{1, 2, 100} {
			var got []string
			for next := fmt.Sprint("search?search=Mail&limit=", limit); next != ""; {
				var page struct {
					Messages []apitypes.Message
					Next     string
				}
				s.get(next, &page)
				for _, m := range page.Messages[:min(limit, len(page.Messages))] {
					got = append(got, m.QueueEscaped+" "+m.State)
				}
				next = strings.TrimPrefix(page.Next, "/api/v1/")
			}
			if !slices.Equal(got, want) {
				s.Errorf("limit %d: got %q, want %q", limit, got, want)
			}
		}
		for _, query := range []string{"", "search=x&after=x", "search=x&after=q/ready/x", "search=x&queue=q", "search=x&state=dead"} {
			if w := ask(s, s.server, "GET", "/api/v1/search?"+query); w.Code != 400 {
				s.Errorf("%s: got %d %s", query, w.Code, w.Body)
			}
		}
	})
}

// failAmongGoodJobs fails every job of a class, which is too rare to make its queue fail.
func (s *scenario) failAmongGoodJobs(class string) {
	for range 20 {
		s.succeed(9)
		s.failJobs(1, class, "retrying")
	}
	time.Sleep(10 * time.Second)
}

func TestJobClassesNeedSee(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.failAmongGoodJobs("ChargeCard")
		s.failJobs(1, "ChargeCard", "dead")
		s.putJob("ChargeCard")
		s.take(storage.ReserveOptions{})
		for _, path := range []string{"summary", "workers", "classes", "queues/q/classes", "queues/q/backlog?state=dead", "errors?class=ChargeCard",
			"retries?filter=Charge", "search?search=1", "search?search=1&after=" + url.QueryEscape("q/dead/")} {
			for permissions, want := range map[string]bool{"see=q": true, "count=* see=other": false} {
				if got := s.getAs(permissions, path); strings.Contains(got, "ChargeCard") != want {
					s.Errorf("%s with %s: %s", path, permissions, got)
				}
			}
		}
		if got := s.getAs("count=*", "summary"); !strings.Contains(got, "class_failing") {
			s.Errorf("the problem is hidden too: %s", got)
		}
	})
}

func TestFailingJobClassIsOneProblem(t *testing.T) {
	runLogged(t, func(s *loggedScenario) {
		s.failAmongGoodJobs("ChargeCard")
		s.after(time.Second, "problem began kind=class_failing queue=q class=ChargeCard")
		var summary struct{ Problems []apitypes.Problem }
		s.get("summary", &summary)
		if len(summary.Problems) != 1 {
			s.Fatalf("the summary has the problems %+v, want one", summary.Problems)
		}
		p := summary.Problems[0]
		if p.Class != "ChargeCard" || p.Failures != 20 {
			s.Errorf("the problem has %d failures of %q, want 20 of ChargeCard", p.Failures, p.Class)
		}
		if p.Level != "warn" || p.Command != "qserver classes q" {
			s.Errorf("the problem has level %q and command %q, want warn and qserver classes q", p.Level, p.Command)
		}
		if q := s.queue(); q.Problem != "class_failing" || q.ProblemSinceMS == 0 {
			s.Errorf("the queue is %+v, want the problem class_failing with a start time", q)
		}
		s.failJobs(200, "ChargeCard", "retrying")
		s.after(time.Minute, "problem began kind=failing queue=q class=ChargeCard")
		if got := s.problems(); got != "failing boom" {
			s.Errorf("got %q, want only the queue's problem", got)
		}
		for range 500 {
			s.putJob("ChargeCard")
			s.succeed(1)
		}
		s.want("POST actions", `{"do":"delete","state":"retrying"}`, 202)
		s.after(10*time.Minute, "problem ended", "problem ended")
	})
}

func TestFailingJobClassOutlastsItsIdleQueue(t *testing.T) {
	runScenario(t, func(s *scenario) {
		for range 5 {
			s.putJob("Hourly")
			s.ackFailed(1, "boom")
		}
		s.worker.Close()
		time.Sleep(45 * time.Minute)
		if _, exists := s.store.Queue([]byte("q")); exists || s.problems() != "class_failing" {
			s.Errorf("the queue exists: %v; problems: %q", exists, s.problems())
		}
	})
}

func TestMarkDividesClassFigures(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.server = &admin.Server{DataDir: s.TempDir()}
		s.server.Attach(s.store)
		defer s.server.Close()
		run := func(d time.Duration) {
			s.putJob("Report")
			pick := s.take(storage.ReserveOptions{})
			time.Sleep(d)
			s.must(s.worker.Ack([]byte("q"), pick))
			s.must(s.worker.Commit())
		}
		run(time.Second)
		askBody(s, s.server, "POST", "/api/v1/marks", `{"text":"v2"}`)
		run(15 * time.Second)
		s.want("GET classes?class=Report", "", 200, `"text":"v2"`, `"series":[`,
			`"before":{"succeeded":1,"failed":0,"wait_mean_ms":0,"run_mean_ms":1000,`, `"after":{"succeeded":1,"failed":0,"wait_mean_ms":0,"run_mean_ms":15000,`)
	})
}
