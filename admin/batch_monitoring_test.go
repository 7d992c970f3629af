package admin_test

import (
	"errors"
	"fmt"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"time"

	"qserver/access"
	"qserver/admin/api"
	"qserver/admin/metrics"
	"qserver/storage"
)

// askAs sends a request such as "GET summary" as the user ann, and returns the response's status and body.
func (s *scenario) askAs(handler *api.Handler, permissions, request, body string) string {
	s.Helper()
	parsed, err := access.Parse(permissions)
	s.must(err)
	ctx := access.WithUser(s.Context(), access.User{Name: "ann", Permissions: parsed})
	method, path, _ := strings.Cut(request, " ")

	w := httptest.NewRecorder()
	handler.ServeHTTP(w, httptest.NewRequestWithContext(ctx, method, "/api/v1/"+path, strings.NewReader(body)))
	return fmt.Sprint(w.Code, " ", w.Body)
}

// wantText checks that got has each of parts, except those that begin with "!", which it must lack.
func (s *scenario) wantText(got string, parts ...string) {
	s.Helper()
	for _, part := range parts {
		text, unwanted := strings.CutPrefix(part, "!")
		if strings.Contains(got, text) == unwanted {
			s.Errorf("got %.1500s, want %s", got, part)
		}
	}
}

func (s *scenario) summaryAs(permissions string) string {
	return s.askAs(api.New(api.Options{Store: s.store}), permissions, "GET summary", "")
}

func (s *scenario) scrape() string {
	w := httptest.NewRecorder()
	handler := metrics.Handler(metrics.Options{Store: func() metrics.Source { return s.store }})
	handler.ServeHTTP(w, httptest.NewRequest("GET", "/metrics", nil))
	return w.Body.String()
}

func TestFullBatchMemoryNamesTheLargestQueue(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.openBatch("bystander", 0)
		hog := func(i int) storage.BatchName { return storage.BatchName{Queue: "hog", Name: fmt.Sprint(i)} }
		opened := 0
		for ; opened < 300; opened++ { // more than a page
			s.must(s.worker.OpenBatch(hog(opened), storage.PutRequest{}, 0))
		}
		s.wantText(s.summaryAs("count=*"), `"problems":[]`)

		for !errors.Is(s.worker.OpenBatch(hog(opened), storage.PutRequest{}, 0), storage.ErrNoMemory) {
			opened++
		}
		s.must(s.worker.Commit())
		s.want("POST messages", `{"body": "", "callback": "next"}`, 503, `"out of memory: too many unfinished batches`)
		s.want("POST messages", `{"body": "", "join": "bystander"}`, 200)

		time.Sleep(30 * time.Second)
		s.wantText(s.summaryAs("count=*"), `"kind":"batch_memory"`, `"queue":"hog"`, `"refused":2`,
			fmt.Sprintf("the %d of queue hog take 99%%", opened), "qserver batches hog", "!out_of_memory")
		s.wantText(s.summaryAs("count=q"), `"kind":"batch_memory"`, "!hog")
		s.wantText(s.scrape(), `{reason="batch_memory"} 2`, `{reason="memory"} 0`,
			fmt.Sprintln("\nqserver_batches", opened+1), "\nqserver_oldest_batch_age_seconds 30\n")

		for i := range opened {
			s.must(s.worker.DeleteBatch(hog(i)))
		}
		s.must(s.worker.Commit())
		s.wantText(s.summaryAs("count=*"), `"problems":[]`)
	})
}

func TestWaitingCallbacksAreAProblem(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.want("PATCH settings", `{"max_items": 1}`, 200)
		s.openBatch("running", 1)
		for _, name := range []string{"running", "a", "b"} {
			if name != "running" {
				s.openBatch(name, 0)
			}
			s.want("POST batches/"+name+"/close", "", 200)
		}

		awaitCallbacks()
		s.wantText(s.summaryAs("count=q"), `"kind":"callbacks_waiting"`, "q: callbacks of batches are waiting: 2;", "full")
		s.wantText(s.summaryAs("count=other"), `"problems":[]`)
		s.wantText(s.scrape(), "\nqserver_waiting_callbacks 2\n", "\nqserver_batches 3\n")

		s.want("PATCH settings", `{"max_items": null}`, 200)
		awaitCallbacks()
		s.wantText(s.summaryAs("count=*"), "!callbacks_waiting")
		s.wantText(s.scrape(), "\nqserver_waiting_callbacks 0\n", "\nqserver_batches 1\n")
	})
}

func TestBatchFilterHidesForeignBatches(t *testing.T) {
	runScenario(t, func(s *scenario) {
		handler := api.New(api.Options{Store: s.store})
		s.askAs(handler, "all=*", "POST queues/mine/messages", `{"body": ""}`)
		s.openBatch("first", 0)

		probe := func(permissions string) (responses []string) {
			for _, path := range []string{"queues/mine/messages", "queues/mine/count", "queues/missing/count", "search"} {
				responses = append(responses, s.askAs(handler, permissions, "GET "+path+"?search=x&batch=q:secret", ""))
			}
			action := `{"do": "delete", "state": "dead", "filter": {"batch": "q:secret"}}`
			started := s.askAs(handler, permissions, "POST queues/mine/actions", action)
			return append(responses, regexp.MustCompile(`"id":"[^"]*"`).ReplaceAllString(started, ""))
		}

		without := probe("all=mi*")
		s.openBatch("secret", 1)
		for i, got := range probe("all=mi*") {
			if got != without[i] {
				s.Errorf("got %s, want the response for a missing batch: %s", got, without[i])
			}
		}

		const count = "GET queues/mine/count?batch=q:secret"
		s.wantText(s.askAs(handler, "see=mine", count, ""), `"count":0`)
		s.askAs(handler, "all=*", "POST queues/mine/messages", `{"body": "", "join": "q:secret"}`)
		s.wantText(s.askAs(handler, "see=mine", count, ""), `"count":1`)
	})
}

func TestActivationOfAFormatIsAudited(t *testing.T) {
	for _, c := range []struct{ permissions, request, body, feature string }{
		{"put=q", "POST queues/q/messages", `{"body": "", "callback": "b", "dedup": "d"}`, "a batch"},
		{"maintain=q", "PATCH queues/q/settings", `{"group_rate": 5}`, "group_rate"},
	} {
		runScenario(t, func(s *scenario) {
			handler := api.New(api.Options{Store: s.store})
			s.wantText(s.askAs(handler, "put=q", "POST queues/q/messages", `{"body": "", "callback": "a b"}`), "400")
			for range 2 {
				s.wantText(s.askAs(handler, c.permissions, c.request, c.body), "200")
			}

			log := s.askAs(handler, "all=*", "GET audit?filter=activate", "")
			s.wantText(log, `"who":"ann"`, `"do":"activate format","queue":"q","text":"data format 5, for `+c.feature)
			if entries := strings.Count(log, "activate format"); entries != 1 {
				s.Errorf("got %d entries, want 1", entries)
			}
		})
	}
}

func TestRateIsANumberWithAReadableText(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.want("PATCH settings", `{"group_rate": "100/min", "rate": 5}`, 200,
			`"group_rate":{"value":1.6666666666666667,"from":"queue","text":"100/min"}`, `"rate":{"value":5,"from":"queue"}`)
	})
}
