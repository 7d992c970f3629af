//go:build e2e

package compat

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/internal/apitypes"
)

// This file has the part of the recorded content that only releases with format 3 or later write.

// slowMove is the size of a bulk action that moves one message each time it starts or resumes, so it never ends in a test.
const slowMove = 30

const tenYears = "87600h"

func (s *server) decode(request string, response any) {
	s.T.Helper()
	must(s.T, json.Unmarshal(s.mustRequest(request), response))
}

func (s *server) counts(queue string) (q apitypes.Queue) {
	s.T.Helper()
	s.decode("GET /api/v1/queues/"+queue, &q)
	return q
}

// action returns the only bulk action on a queue.
func (s *server) action(queue string) apitypes.Action {
	s.T.Helper()
	var list struct{ Actions []apitypes.Action }
	s.decode("GET /api/v1/actions", &list)
	found := slices.DeleteFunc(list.Actions, func(a apitypes.Action) bool { return a.Queue != queue })
	if len(found) != 1 {
		s.T.Fatalf("the actions on %s are %+v, want one", queue, found)
	}
	return found[0]
}

func setCommand(key, body string) string {
	return fmt.Sprintf("set %s 0 0 %d\r\n%s\r\n", key, len(body), body)
}

// lease reserves the next message of a queue, and waits until the lease is in the log. It returns the receipt.
func (s *server) lease(c *harness.Conn, queue, options string) uint64 {
	s.T.Helper()
	from := fmt.Sprint(s.position().LSN + 1)
	_, err := c.Write([]byte("gets " + queue + "/lease=3600" + options + "\r\n"))
	must(s.T, err)
	_, receipt, ok, err := c.Value()
	if !ok {
		s.T.Fatalf("%s has no message: %v", queue, err)
	}
	harness.Eventually(s.T, "the lease's record", func() bool {
		out, _ := run(s.T, s.Program[0], "ulog", "-from", from, s.Dir)
		return strings.Contains(out, " lease ")
	})
	return receipt
}

func fillFormat3(t *testing.T, s *server, p string) {
	c := harness.MustDial(t, s.Addr)
	defer c.Close()
	set := func(key, body string) { t.Helper(); c.Do(setCommand(p+key, body), "STORED") }
	post := func(queue, action string) {
		t.Helper()
		s.mustRequest("POST /api/v1/queues/" + p + queue + "/actions " + action)
	}
	act := func(queue, action string) {
		t.Helper()
		post(queue, action)
		harness.Eventually(t, action, func() bool { return s.action(p + queue).Ended })
	}
	set("jobs/setname", "worker-1")

	s.mustRequest("PATCH /api/v1/queues/" + p + `once/settings {"dedup_window":"` + tenYears + `"}`)
	set("once/dedup=order-1", "original")
	c.WantTaken(p+"once", "original")
	c.Do("delete "+p+"once\r\n", "DELETED")

	c.Do("set "+p+"expiring 0 2114380800 8\r\nexpiring\r\n", "STORED") // in 2037

	set("retried/lease=77", "retried")
	c.WantTaken(p+"retried", "retried")
	set("retried/fail/delay="+tenYears, "HTTP 503")

	for _, body := range []string{"redriven", "discarded", "dead"} {
		set(body, body)
		c.WantTaken(p+body, body)
		set(body+"/fail/bury", "no ink")
	}
	act("redriven", `{"do":"redrive"}`)
	act("discarded", `{"do":"delete"}`)
	set("purged", "purged")
	post("purged", `{"do":"purge"}`)

	s.mustRequest("PATCH /api/v1/patterns/" + p + `susp*/settings {"max_deliveries":5}`)
	crashing := harness.MustDial(t, s.Addr)
	for _, body := range []string{"first", "second"} {
		set("suspects", body)
		crashing.WantTaken(p+"suspects", body)
	}
	crashing.Close()
	harness.Eventually(t, "the release of the suspects", func() bool { return s.counts(p+"suspects").Ready == 2 })

	for i := range slowMove {
		set("moving", fmt.Sprint(i))
	}
	post("moving", `{"do":"move","state":"ready","to":"`+p+`moved","rate":0.001}`)
	harness.Eventually(t, "the first step of the move", func() bool { return s.action(p+"moving").Done == 1 })

	s.mustRequest("POST /api/v1/queues/" + p + `paused/pause {"reason":"` + p + `maintenance"}`)
	s.mustRequest("PUT /api/v1/cron/" + p + `both {"queue":"` + p + `scheduled","body":"run","line":"0 0 1-7 * */7 Europe/Berlin","paused":true}`)
	s.mustRequest("POST /api/v1/cron/" + p + "both/run")
	s.mustRequest(`POST /api/v1/marks {"text":"` + p + `deploy"}`)

	set("requeued", "requeued")
	c.Do(fmt.Sprintf("delete %srequeued/id=%d/requeue\r\n", p, s.lease(c, p+"requeued", "")), "DELETED")
	set("tagged", "tagged")
	s.lease(c, p+"tagged", "/n=tag-1")
	set("receipt", fmt.Sprint(s.lease(c, p+"jobs", "")))
}

// consumeFormat3 checks what fillFormat3 has written, and releases its lease in the queue "jobs".
func consumeFormat3(t *testing.T, s *server, p string) {
	c := harness.MustDial(t, s.Addr)
	defer c.Close()
	take := func(queue, body string) {
		t.Helper()
		c.WantTaken(p+queue, body)
		c.Do("delete "+p+queue+"\r\n", "DELETED")
	}
	empty := func(queue string) {
		t.Helper()
		if body, ok := c.Take(p + queue); ok {
			t.Fatalf("%s delivered %q", p+queue, body)
		}
	}

	receipt, _ := c.Take(p + "receipt")
	c.Do("delete "+p+"receipt\r\n", "DELETED")
	reply := "NOT_FOUND"
	if s.origin != fromRestore {
		reply = "DELETED"
		s.shows("queues/"+p+"tagged/messages?state=reserved", `"name":"worker-1"`)
		empty("tagged")
	}
	c.Do("delete "+p+"jobs/id="+receipt+"/requeue\r\n", reply)
	c.Do("delete "+p+"tagged/n=tag-1/requeue\r\n", reply)
	take("tagged", "tagged")
	take("requeued", "requeued")

	c.Do(setCommand(p+"once/dedup=order-1", "duplicate"), "STORED")
	harness.Eventually(t, "the retry, which a start looks for in the background", func() bool {
		return strings.Contains(string(s.mustRequest("GET /api/v1/queues/"+p+"retried/retries")), "HTTP 503")
	})
	s.shows("queues/"+p+"retried/messages?state=delayed", `"deliveries":1,`, `"error":"HTTP 503"`)
	s.shows("queues/"+p+"dead/messages?state=dead", `"last_worker":"worker-1"`, "no ink")
	s.shows("queues/"+p+"expiring/messages?state=ready", `"expires":"2037-01-01T`)
	take("scheduled", "run")
	take("redriven", "redriven")
	if a := s.action(p + "redriven"); !a.Ended || a.Done != 1 || a.Error != "" {
		t.Errorf("the finished action is %+v", a)
	}
	s.talk("incr " + p + "discarded/kick 1")
	for _, queue := range []string{"once", "retried", "dead", "discarded", "purged"} {
		empty(queue)
	}

	// This worker acks by receipt, so it may hold several jobs. A suspect is delivered alone nevertheless.
	worker := half{t, harness.MustDial(t, s.Addr), p}
	defer worker.conn.Close()
	_, err := worker.conn.Write([]byte("gets " + p + "suspects\r\n"))
	must(t, err)
	suspect, suspectReceipt, _, err := worker.conn.Value()
	if string(suspect) != "first" {
		t.Fatalf("%ssuspects delivered %q, want first: %v", p, suspect, err)
	}
	worker.misses("suspects")
	worker.delete(fmt.Sprint("suspects/id=", suspectReceipt), "DELETED")
	take("suspects", "second")

	harness.Eventually(t, "the move to resume, or to be interrupted in a backup", func() bool {
		a := s.action(p + "moving")
		if s.origin != ownData {
			return a.Ended && strings.Contains(a.Error, "interrupted")
		}
		return !a.Ended && a.Done > 1
	})
	s.request("DELETE /api/v1/actions/" + s.action(p+"moving").ID)
	harness.Eventually(t, "the end of the move", func() bool { return s.action(p + "moving").Ended })
	moved := int(s.action(p + "moving").Done)
	for i := range slowMove {
		if i < moved {
			take("moved", fmt.Sprint(i))
		} else {
			take("moving", fmt.Sprint(i))
		}
	}
	empty("moved")
	empty("moving")

	s.shows("queues/"+p+"paused", p+"maintenance")
	s.shows("cron/"+p+"both", `"line":"0 0 1-7 * */7 Europe/Berlin"`)
	s.shows("marks", p+"deploy")
	s.shows("audit?limit=1000", p+"maintenance")
}
