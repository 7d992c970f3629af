package admin_test

import (
	"encoding/json"
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/access"
	"qserver/admin/api"
	"qserver/storage"
)

// firstTwoReceipts names the first two deliveries of a new server.
const firstTwoReceipts = `{"receipts": [10000000000001, 10000000000002]}`

// openBatch opens a batch with its callback and members in the queue q, and returns its ID.
func (s *scenario) openBatch(name string, members int) uint64 {
	s.Helper()
	s.want("POST messages", `{"body": "finish", "callback": "`+name+`"}`, 200, `{"ids":[0]}`)
	for range members {
		s.want("POST messages", `{"body": "", "join": "`+name+`"}`, 200)
	}

	id, _ := s.store.BatchID(storage.BatchName{Queue: "q", Name: name})
	return id
}

func awaitCallbacks() {
	time.Sleep(3 * time.Second)
	synctest.Wait()
}

func TestBatchSaysWhatItWaitsFor(t *testing.T) {
	runScenario(t, func(s *scenario) {
		id := s.openBatch("b", 1)
		s.want("GET batches", "", 200, `"batch":"q:b"`, `"state":"open"`, `"aborts_in_ms":3600000`,
			`"pending_in":[{"queue":"q","queue_escaped":"q","count":1}]`)
		s.want("GET messages", "", 200, fmt.Sprintf(`"batch":"q:b","batch_id":%d`, id))
		s.want("POST batches/b/close?id=999", "", 409, "now has the ID")
		s.want("POST batches/b/close", "", 200)

		s.want("POST take", "", 200, `"batch":"q:b"`)
		s.want("POST messages", `{"body": "", "join": "q:b", "retry": true}`, 200)
		s.want("POST take", "", 200)
		s.want("POST pause", `{"what": "enqueue"}`, 200)
		s.want("POST ack", firstTwoReceipts, 200, `"acked":2`)
		awaitCallbacks()
		s.want("GET batches/b", "", 200, `"refusal":"`)

		s.want("POST resume", "", 200)
		awaitCallbacks()
		s.want("GET batches", "", 200, `{"batches":[]}`)
		for _, request := range []string{"GET messages", "POST take"} {
			s.want(request, "", 200, `"batch_result":{"batch":"q:b"`,
				`"total":1,"pending":0,"done":1,"dead":0,"removed":0,"succeeded":true`)
		}
	})
}

func TestBatchRefusals(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.want("POST messages", `{"body": ""}`, 200)
		s.want("POST actions", `{"do": "delete", "filter": {"batch": "7"}}`, 400, "none has been opened")

		s.openBatch("b", 1)
		for _, body := range []string{
			`{"body": "", "callback": ""}`, `{"body": "", "callback": "other:c"}`, `{"body": "", "callback": "c", "join": "b"}`, `{"body": "", "idle": "1h"}`,
			`{"body": "", "callback": "c", "delay": "1h"}`, `{"body": "", "callback": "c", "key": "k"}`, `{"body": "", "callback": "c", "ttl": "1h"}`,
			`{"body": "", "join": ""}`, `{"body": "", "join": "q:"}`, `{"body": "", "join": "b", "key": "k"}`, `{"body": "", "retry": true}`,
		} {
			s.want("POST messages", body, 400, `"applied":"no"`)
		}
		for _, filter := range []string{"", "0", "b"} {
			s.want("GET count?batch="+filter, "", 400)
			s.want("POST actions", `{"do": "delete", "state": "ready", "filter": {"batch": "`+filter+`"}}`, 400)
		}
		s.want("POST messages?join=b", `{}`, 400, "would be ignored")
		s.want("POST actions?batch=q:b", `{"do": "purge"}`, 400, "would be ignored")
		s.want("POST actions?batch=", `{"do": "purge"}`, 400, "would be ignored")
		s.want("GET retries?batch=q:b", "", 400, "would be ignored")
		s.want("POST pause?join=1", `{}`, 200)
		s.want("POST resume?batch=1", "", 200)
		if got := ask(s, s.server, "GET", "/api/v1/queues?batch=100"); got.Code != 200 {
			s.Errorf("the list of queues must ignore batch, got %s", got.Body)
		}
		s.want("POST actions", `{"do": "purge", "filter": {"batch": "q:b"}}`, 400)
		s.want("GET count?batch=q:typo", "", 404)

		s.want("POST messages", `{"body": "", "callback": "b"}`, 409, `"code":"batch_exists","applied":"no"`)
		s.want("POST messages", `{"body": "", "join": "typo"}`, 409, `"code":"no_batch","applied":"no"`, "q:typo")
		s.want("POST batches/b/abort", "", 200)
		s.want("POST batches/b/close", "", 409, `"code":"batch_aborted","applied":"no"`)
		s.want("DELETE batches/b", "", 200)
		s.want("DELETE batches/b", "", 404, `"code":"not_found","applied":"no"`)
		s.want("GET count", "", 200, `{"count":2}`)
	})
}

func TestBatchFilterOutlivesTheName(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.want("POST messages", `{"body": "bystander"}`, 200)
		old := s.openBatch("b", 3)

		var page struct{ Next string }
		s.must(json.Unmarshal(ask(s, s.server, "GET", "/api/v1/queues/q/messages?batch=q:b&limit=1").Body.Bytes(), &page))
		s.want("POST actions", `{"do": "delete", "state": "ready", "filter": {"batch": "q:b"}, "rate": 0.1}`, 202)
		s.want("DELETE batches/b", "", 200)
		s.openBatch("b", 2)
		s.want("GET "+strings.TrimPrefix(page.Next, "/api/v1/queues/q/"), "", 200, fmt.Sprintf(`"batch_id":%d}`, old))

		s.must(s.store.Close())
		s.start()
		time.Sleep(time.Minute)
		s.want(fmt.Sprint("GET count?batch=", old), "", 200, `"count":0`)
		s.want("GET count?batch=q:b", "", 200, `"count":2`)
		s.want("GET count", "", 200, `"count":3`)
	})
}

func TestDeadMembersOfAFinishedBatchAreFoundByID(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.want("PATCH settings", `{"max_deliveries": 1}`, 200)
		s.want("POST messages", `{"body": "bystander"}`, 200)
		id := s.openBatch("b", 1)
		s.want("POST batches/b/close", "", 200)
		s.want("POST take", `{"count": 2}`, 200)
		s.want("GET count?state=reserved&batch=q:b", "", 200, `"count":1`)
		s.want("POST fail", firstTwoReceipts, 200, `"failed":2`)
		awaitCallbacks()

		s.want(fmt.Sprint("GET count?batch=", id), "", 200, `"count":0`) // the callback is no member
		s.want("POST actions", `{"do": "redrive", "filter": {"batch": "q:b"}}`, 404)
		s.want("POST actions", fmt.Sprintf(`{"do": "redrive", "filter": {"batch": "%d"}, "expect": 1}`, id), 202)
		s.want("GET messages?state=dead", "", 200, "bystander", `"searched":1`)
	})
}

func TestBatchPermissions(t *testing.T) {
	runScenario(t, func(s *scenario) {
		first := s.openBatch("b", 0)
		s.openBatch("c", 0)
		handler := api.New(api.Options{Store: s.store})

		for _, c := range []struct{ permissions, request, body, has, lacks string }{
			{"put=rows", "POST queues/rows/messages", `{"body": "", "join": "q:b"}`, `"permission":"put"`, "ids"},
			{"put=rows,q", "POST queues/rows/messages", `{"body": "", "join": "q:b"}`, "ids", "error"},
			{"put=rows", "POST queues/rows/batches/q:b/close", "", `"invalid"`, `"id"`},
			{"put=q", "GET queues/q/batches/b", "", `"pending":1`, "rows"},
			{"put=rows", "POST queues/q/batches/b/cancel", "", `"applied":"no"`, "in part"},
			{"count=rows", "GET batches", "", "[]", "q:b"},
			{"count=*", "GET queues/rows/batches", "", "[]", "q:b"},
			{"count=*", "GET queues/rows/count?batch=q:b", "", `"permission":"see"`, `"count"`},
			{"count=*", "GET batches?callbacks=true", "", "rows", "body_base64"},
			{"see=q", "GET batches?callbacks=true", "", "body_base64", "rows"},
			{"count=q", "GET batches?limit=1", "", fmt.Sprint("after=", first), "q:c"},
			{"count=q", fmt.Sprint("GET batches?limit=1&after=", first), "", "q:c", "next"},
			{"put=q", "POST queues/q/batches/b/cancel", "", `members in rows","code":"forbidden","applied":"partly"`, `"id"`},
			{"put=q", "GET queues/q/batches/b", "", `"state":"aborted","canceled":true,"total":1,"pending":1`, "error"},
			{"put=q", "POST queues/q/messages", `{"body": "", "join": "b"}`, `"code":"batch_aborted"`, "ids"},
			{"put=q", "POST queues/q/batches/b/cancel?id=999", "", "now has the ID", "in part"},
			{"put=q take=rows", "POST queues/q/batches/b/cancel", "", fmt.Sprintf(`{"id":%d,"pending":1}`, first), "error"},
		} {
			permissions, err := access.Parse(c.permissions)
			s.must(err)
			ctx := access.WithUser(s.Context(), access.User{Name: "ann", Permissions: permissions})
			method, path, _ := strings.Cut(c.request, " ")

			w := httptest.NewRecorder()
			handler.ServeHTTP(w, httptest.NewRequestWithContext(ctx, method, "/api/v1/"+path, strings.NewReader(c.body)))
			if got := w.Body.String(); !strings.Contains(got, c.has) || strings.Contains(got, c.lacks) {
				s.Errorf("%s with %s: got %s, want %s and no %s", c.request, c.permissions, got, c.has, c.lacks)
			}
		}
	})
}

func TestCanceledBatchShowsItsRunningMember(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.openBatch("b", 0)
		s.want("POST messages", `{"body": "", "join": "b"}`, 200, "ids")
		member := s.take(storage.ReserveOptions{})
		s.want("POST batches/b/cancel", "", 200, `"pending":1`)
		s.want("GET batches/b", "", 200, `"stopping":1`)

		_ = s.worker.Ack([]byte("q"), member) // the reply only tells the worker of the cancellation
		s.must(s.worker.Commit())
		time.Sleep(time.Minute)
		s.want("GET messages", "", 200, `"canceled":true`)
	})
}
