package admin_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/internal/apitypes"
	"qserver/storage"
)

// want checks the status of a request below the queue, and parts of its response.
func (s *scenario) want(request, body string, status int, parts ...string) {
	s.Helper()
	method, path, _ := strings.Cut(request, " ")
	w := askBody(s, s.server, method, "/api/v1/queues/q/"+path, body)
	for _, part := range append(parts, "") {
		if w.Code != status || !strings.Contains(w.Body.String(), part) {
			s.Fatalf("%s %s: got %d %s, want %d with %s", request, body, w.Code, w.Body, status, part)
		}
	}
	synctest.Wait() // for the end of an action
}

func TestOperatorFindsAndRemovesAGroup(t *testing.T) {
	runScenario(t, func(s *scenario) {
		for range 2 {
			s.call("POST", "messages", `{"body": "", "group": "<b>注文/7", "group_limit": "ordered"}`)
		}
		s.fail(1, "HTTP 503", time.Hour)
		for range 5 {
			s.call("POST", "messages", `{"body": "", "group": "flood", "group_limit": 1}`)
		}
		s.want("POST take", `{"count": 2}`, 200, `"id":3,`, `"group":"flood","group_limit":"1"`)
		s.want("GET groups", "", 200, `{"groups":[{"group":"flood","group_limit":"1","ready":4,"reserved":1,"full":true},`,
			`注文/7","group_limit":"ordered","ready":1,"reserved":0,"full":true,"held_by":{"id":1,"deliveries":1,"due":"2000-01-01T01:00:00Z","error":"HTTP 503"}}],"complete":true}`)
		s.want("GET groups?limit=1", "", 200, `"complete":false`)
		s.want("GET count?group=flood", "", 200, `{"count":4}`)
		s.want("GET count?group=flood&state=retrying", "", 200, `{"count":0}`)
		s.want("GET messages?group=%3Cb%3E%E6%B3%A8%E6%96%87%2F7", "", 200, `"id":2,`, `"group_limit":"ordered"`, `"searched":1}`)
		s.want("GET messages/4?group=flood", "", 200, `"group":"flood"`)
		s.want("GET messages/2?group=flood", "", 404, `no message 2 in group \"flood\"`)

		s.want("POST actions", `{"do": "delete", "state": "ready", "ids": [2, 4], "filter": {"group": "flood"}}`, 202, `"left":1`)
		s.want("POST actions", `{"do": "move", "state": "ready", "to": "slow", "filter": {"group": "flood"}, "expect": 3}`, 202)
		s.want("POST actions", `{"do": "delete", "state": "retrying", "filter": {"group": "<b>注文/7"}, "expect": 1}`, 202)
		s.want("POST take", "", 200, `"id":2,`)
		if log := ask(s, s.server, "GET", "/api/v1/audit").Body.String(); !strings.Contains(log, `3 ready to slow of group \"flood\"`) {
			s.Errorf("the audit log does not name the group: %s", log)
		}
	})
}

func TestBadGroupsAreRefused(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.call("POST", "messages", `{"body": ""}`)
		const badName = "group: expected 1 to 128 bytes of UTF-8"
		for body, want := range map[string]string{
			`{"group": ""}`:                                 badName,
			fmt.Sprintf(`{"group": "%0129d"}`, 0):           badName,
			`{"group": 7}`:                                  "expected a string",
			`{"body": "", "group_limit": 3}`:                "group_limit needs a group",
			`{"group": "a", "group_limit": 0}`:              "group_limit: expected a number from 1",
			`{"group": "a", "group_limit": [1]}`:            "group_limit: expected a number from 1",
			`{"body": "", "group": "a", "priority": 65536}`: "at most 65535",
		} {
			s.want("POST messages", body, 400, want)
		}
		for _, path := range []string{"messages?group=", "count?group=%FF", "messages/1?group="} {
			s.want("GET "+path, "", 400, badName)
		}
		s.want("POST actions", `{"do": "delete", "state": "ready", "filter": {"group": ""}}`, 400, badName)
		s.want("POST actions", `{"do": "delete", "state": "ready", "filter": {"group": null}}`, 400, "filter is empty")
		s.want("POST actions", `{"do": "purge", "filter": {"group": "a"}}`, 400, "use delete")
		s.want("GET count", "", 200, `{"count":1}`)
		s.want("GET groups", "", 200, `{"groups":[],"complete":true}`)
	})
}

// Workers that poll take nothing while the groups are full, which must not look as if there were none.
func TestStuckQueueBlamesItsGroups(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.succeed(50)
		for range 2 {
			s.call("POST", "messages", `{"body": "", "group": "a", "group_limit": "ordered"}`)
		}
		s.fail(1, "boom", time.Hour)
		time.Sleep(20 * time.Minute)
		var summary struct{ Problems []apitypes.Problem }
		s.get("summary", &summary)
		if p := summary.Problems; len(p) != 1 || p[0].Kind != "stuck" || !p[0].GroupsFull || p[0].HeldGroups != 1 {
			s.Errorf("the problems are %+v", p)
		}
	})
}

func TestRestingGroupsAreNoProblem(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.want("PATCH settings", `{"group_rate": 0.001}`, 200, `"group_rate":{"value":0.001,"from":"queue"}`)
		for range 2 {
			s.call("POST", "messages", `{"body": "", "group": "a"}`)
		}
		s.succeed(1)

		began := time.Now()
		for _, want := range []struct {
			after   time.Duration
			resting int64
			problem string
		}{{990 * time.Second, 1, ""}, {1010 * time.Second, 0, ""}, {1400 * time.Second, 0, "no_worker"}} {
			time.Sleep(want.after - time.Since(began))
			var list struct{ Groups []apitypes.MessageGroup }
			s.get("queues/q/groups", &list)
			if len(list.Groups) != 1 || list.Groups[0].Resting != (want.resting > 0) {
				s.Errorf("got the groups %+v, want %+v", list.Groups, want)
			}

			var q apitypes.Queue
			s.get("queues/q", &q)
			if q.RestingGroups != want.resting || q.Problem != want.problem || q.OldestMS != want.after.Milliseconds() {
				s.Errorf("got %+v, want %+v", q, want)
			}
		}
	})
}

func TestRestsDoNotHideStuckWorkers(t *testing.T) {
	for _, test := range []struct {
		name       string
		rate       string
		takes      int
		hangs      bool
		step, wait time.Duration // between the takes, and after the last
		want       string
	}{
		{"workers hang", "0.01", 8, true, 101 * time.Second, time.Second, "stuck"},
		{"a worker hangs in a long rest", "0.001", 1, true, 0, 400 * time.Second, "stuck"},
		{"workers give up", "0.0025", 4, false, 401 * time.Second, time.Second, "stuck"},
		{"one failure before a long rest", "0.001", 1, false, 0, 1010 * time.Second, ""},
	} {
		t.Run(test.name, func(t *testing.T) {
			runScenario(t, func(s *scenario) {
				s.succeed(50)
				s.call("PATCH", "settings", `{"group_rate": `+test.rate+`}`)
				for range 10 {
					s.call("POST", "messages", `{"body": "", "group": "a"}`)
				}

				for i := range test.takes {
					if i > 0 {
						time.Sleep(test.step)
					}
					if test.hangs {
						s.take(storage.ReserveOptions{Lease: time.Hour})
					} else {
						s.fail(1, "boom", time.Hour)
					}
				}

				time.Sleep(test.wait)
				if got := s.problems(); got != test.want {
					s.Errorf("the problems are %q, want %q", got, test.want)
				}
				s.succeed(1)
				time.Sleep(10 * time.Second) // the summary is cached
				if got := s.problems(); strings.Contains(got, "stuck") {
					s.Errorf("after an ack, the problems are %q", got)
				}
			})
		})
	}
}

func TestHeldGroupInAWorkingQueue(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.succeed(50)
		for range 2 {
			s.call("POST", "messages", `{"body": "", "group": "a", "group_limit": "ordered"}`)
		}
		s.fail(1, "boom", time.Hour)
		for _, want := range []string{"", "held"} {
			time.Sleep(200 * time.Second)
			s.succeed(50)
			if got := s.problems(); got != want {
				s.Errorf("the problems are %q, want %q", got, want)
			}
		}
	})
}

func TestJobKeys(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.want("GET keys?key=a", "", 404, `no message with the key \"a\"`)
		s.want("POST messages", `{"key": "a/b", "body": "first", "unique": true}`, 200, `{"ids":[1]}`)
		s.want("POST messages", `{"key": "a/b", "body": "second", "unique": true}`, 200, `{"ids":[0]}`)
		s.want("POST messages", `{"key": "a/b", "body": "third"}`, 200, `{"ids":[1]}`)
		s.want("GET messages/1", "", 200, `"key":"a/b"`)
		s.want("POST take", `{"count": 2}`, 200, `"key":"a/b"`, `"body":"third"`)
		s.want("DELETE keys?key=a%2Fb", "", 404, "no waiting message")
		s.want("POST messages", `{"body": "", "key": "a/b", "delay": "1h"}`, 200, `{"ids":[2]}`)
		s.want("GET keys?key=a%2Fb", "", 200, `{"id":2,"state":"delayed","deliveries":0,"due":"2000-01-01T01:00:00Z"}`)
		s.want("DELETE keys?key=a%2Fb", "", 200, `{"canceled":1}`)
		s.want("GET keys?key=a%2Fb", "", 200, `{"id":1,"state":"reserved","deliveries":0}`)

		s.call("POST", "pause", `{"what": "enqueue"}`)
		s.want("POST messages", `{"body": "", "key": "new", "unique": true}`, 409, "paused")
		s.want("POST messages", `{"unique": true}`, 400, "unique needs a key")
		for request, body := range map[string]string{"POST messages": `{"key": ""}`, "GET keys": "", "DELETE keys": "", "DELETE keys?key=%FF": ""} {
			s.want(request, body, 400, "key: expected 1 to 128 bytes")
		}
	})
}
