package admin_test

import (
	"encoding/json"
	"fmt"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/internal/apitypes"
	"qserver/storage"
	"qserver/storage/queue"
)

type object = map[string]any

// decode sends a request below /api/v1, and waits for the end of an action that it starts.
func (s *scenario) decode(method, path string, body object, into any) {
	s.Helper()
	var text []byte
	if body != nil {
		text, _ = json.Marshal(body)
	}

	w := askBody(s, s.server, method, "/api/v1/"+path, string(text))
	if w.Code >= 300 {
		s.Fatalf("%s %s %s: got %d %s, want success", method, path, text, w.Code, w.Body)
	}
	s.must(json.Unmarshal(w.Body.Bytes(), into))
	synctest.Wait()
}

// putSelectable adds three messages in a state. Every selector of TestActionsTakeWhatWasListed matches only two of them.
func (s *scenario) putSelectable(state string) {
	for _, job := range []struct{ class, customer string }{{"Mail", "4711"}, {"Mail", "4711"}, {"Other", "5"}} {
		put := storage.PutRequest{Group: job.class, GroupLimit: 100}
		put.Body = fmt.Appendf(nil, `{"job_class":%q,"job_id":"j","arguments":[{"customer":%s}]}`, job.class, job.customer)
		failure := queue.Report{Cause: queue.CauseFailed, Retry: queue.RetryNever, Error: []byte(job.class + " failed")}
		switch state {
		case "delayed":
			put.Delay = time.Hour
		case "expired":
			put.Expire = time.Now().Add(time.Second)
		case "retrying":
			failure.Retry, failure.Delay = queue.RetryAfterDelay, time.Hour
		}
		s.must(s.put(put))

		switch state {
		case "reserved":
			s.take(storage.ReserveOptions{})
		case "dead", "retrying":
			s.must(s.worker.End([]byte("q"), s.take(storage.ReserveOptions{}), failure))
			s.must(s.worker.Commit())
		}
	}

	time.Sleep(2 * time.Second)
	synctest.Wait()
}

// TestActionsTakeWhatWasListed sends the dashboard's requests for each action and each way to select: the listing behind
// a button, the count of the dialog, and the action.
func TestActionsTakeWhatWasListed(t *testing.T) {
	actions := map[string][]string{
		"ready":    {"move", "delete"},
		"reserved": {"release"},
		"delayed":  {"redrive", "move", "delete"},
		"retrying": {"redrive", "bury", "delete"},
		"dead":     {"redrive", "move", "delete", "redrive with expired", "move with expired"},
	}
	selectors := map[string]string{
		"all": "", "ids": "", "class": "Mail", "search": "customer=4711", "text": "4711", "group": "Mail", "error": "Mail failed",
	}

	for state, verbs := range actions {
		t.Run(state, func(t *testing.T) {
			t.Parallel()
			runScenario(t, func(s *scenario) {
				for _, verb := range verbs {
					for selector, value := range selectors {
						if selector != "error" || state == "dead" || state == "retrying" {
							s.checkNumbers(state, verb, selector, value)
						}
					}
				}
			})
		})
	}
}

// checkNumbers fills the queue, carries out one action, and empties the queue again.
func (s *scenario) checkNumbers(state, verb, selector, value string) {
	name := verb + " by " + selector
	s.putSelectable(state)
	if state == "dead" {
		s.putSelectable("expired")
	}

	do, includesExpired := strings.CutSuffix(verb, " with expired")
	query := url.Values{"state": {state}}
	request := object{"do": do, "state": state}
	if value != "" {
		query.Set(strings.Replace(selector, "text", "filter", 1), value)
		request["filter"] = object{selector: value}
	}
	if do == "move" {
		request["to"] = "other"
	}
	if includesExpired {
		request["include_expired"] = true
	}

	var page struct{ Messages []apitypes.Message }
	s.decode("GET", "queues/q/messages?"+query.Encode(), nil, &page)
	listed := page.Messages
	if len(listed) < 2 {
		s.Fatalf("%s: %d messages are listed, want at least 2", name, len(listed))
	}
	if selector == "ids" {
		listed = []apitypes.Message{listed[0], listed[len(listed)-1]} // the last dead letter has expired
		query.Set("id", fmt.Sprint(listed[0].ID, ",", listed[1].ID))
		request["ids"] = []uint64{listed[0].ID, listed[1].ID}
	}

	// Unless it is told otherwise, a redrive skips the expired messages, and the dialog says how many.
	countURL := "queues/q/count?preview=true&select=true&" + query.Encode()
	if state == "dead" && do != "delete" && !includesExpired {
		countURL += "&redrive=true"
	}
	var confirmed, skipped apitypes.Count
	s.decode("GET", countURL, nil, &confirmed)
	if confirmed.Expired > 0 {
		s.decode("GET", "queues/q/count?error=expired&"+query.Encode(), nil, &skipped)
	}
	if confirmed.Count+skipped.Count != int64(len(listed)) {
		s.Errorf("%s: %d are confirmed and %d skipped, want %d in all", name, confirmed.Count, skipped.Count, len(listed))
	}

	inState := func() int64 {
		q := s.queue()
		return map[string]int64{"ready": q.Ready, "reserved": q.Reserved, "delayed": q.Delayed, "retrying": q.Delayed, "dead": q.Dead}[state]
	}
	before := inState()

	var action apitypes.Action
	request["selection"] = confirmed.Selection
	s.decode("POST", "queues/q/actions", request, &action)
	s.decode("GET", "actions/"+action.ID, nil, &action)
	if taken := before - inState(); !action.Ended || action.Done != confirmed.Count || taken != confirmed.Count {
		s.Errorf("%s: took %d messages and reported %+v, want %d", name, taken, action, confirmed.Count)
	}

	s.want("POST actions", `{"do": "purge"}`, 202)
	s.want("POST actions", `{"do": "delete", "state": "dead"}`, 202)
}
