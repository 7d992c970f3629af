package admin_test

import (
	"encoding/json"
	"testing"
	"testing/synctest"

	"qserver/admin"
	"qserver/internal/apitypes"
)

func TestEmptySelectionIsRefused(t *testing.T) {
	s := &admin.Server{}
	s.Attach(openStore(t))
	const mail = "/api/v1/queues/mail"
	requests := []request{{"POST", mail + "/messages", `{"body":"x"}`, 200, `.*`}}
	for _, do := range []string{`"delete","state":"ready"`, `"move","state":"ready","to":"b"`, `"redrive"`, `"release"`, `"purge"`} {
		for _, selection := range []string{`"ids":[]`, `"ids":null`, `"filter":null`, `"filter":{}`, `"filter":{"text":""}`,
			`"filter":{"text":null}`, `"filter":{"error":null}`, `"filter":{"failed_until_ms":0}`, `"expect":-1`, `"selection":""`, `"selection":null`} {
			requests = append(requests, request{"POST", mail + "/actions", `{"do":` + do + `,` + selection + `}`, 400, `{"error":"(ids|filter|expect|purge|selection) .*`})
		}
	}
	talk(t, s, append(requests,
		request{"POST", mail + "/actions", `{"do":"delete","state":"ready","ids":null,"filter":{"text":"y"}}`, 202, `.*"left":0,.*`},
		request{"POST", mail + "/actions", `{"do":"delete","state":"ready"}`, 202, `.*"left":1,.*`}))
}

func TestWaitingMessages(t *testing.T) {
	s := &admin.Server{}
	s.Attach(openStore(t))
	const mail = "/api/v1/queues/mail"
	talk(t, s, []request{
		{"POST", mail + "/messages", `{"body":"x"}`, 200, `.*`},
		{"POST", mail + "/messages", `{"body":"x","delay":"1h"}`, 200, `.*`},
		{"GET", mail + "/count?state=waiting", "", 200, `{"count":2}`},
		{"GET", mail + "/messages?state=waiting", "", 400, `.*cannot be listed.*`},
		{"POST", mail + "/actions", `{"do":"move","state":"waiting","to":"b"}`, 400, `.*only a delete.*`},
		{"POST", mail + "/actions", `{"do":"delete","state":"waiting"}`, 202, `.*"left":2,.*"states":.*`},
	})
}

func TestConfirmedPurge(t *testing.T) {
	runScenario(t, func(s *scenario) {
		confirm := func() string {
			var count apitypes.Count
			if err := json.Unmarshal(ask(s, s.server, "GET", "/api/v1/queues/q/count?state=live&select=true").Body.Bytes(), &count); err != nil {
				s.Fatal(err)
			}
			return `{"do": "purge", "selection": "` + count.Selection + `"}`
		}
		s.call("POST", "messages", `{"body": ""}`)
		s.call("POST", "messages", `{"body": "", "delay": "1h"}`)
		s.want("POST take", "", 200)
		purge := confirm()
		s.call("POST", "messages", `{"body": ""}`)
		s.want("POST actions", purge, 202, `"do":"delete","state":"live"`, `"left":2`)
		s.want("GET messages", "", 200, `"id":3,`)
		s.want("POST actions", `{"do": "purge", "selection": "x"}`, 400, "expired")
		s.want("POST actions", confirm(), 202, `"do":"purge"`, `"done":1`)
	})
}

func TestMoveChangesGroupLimit(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.call("POST", "messages", `{"body": ""}`)
		s.call("POST", "messages", `{"body": "", "group": "a", "group_limit": 8}`)
		for body, want := range map[string]string{
			`"move", "state": "live", "to": "q", "group_limit": 0`:    "expected a number",
			`"move", "state": "live", "to": "q"`:                      "live applies only",
			`"move", "state": "live", "to": "b", "group_limit": 1`:    "live applies only",
			`"move", "state": "delayed", "to": "q", "group_limit": 1`: "select the state live",
			`"delete", "state": "live", "group_limit": 1`:             "only a move",
			`"purge", "group_limit": 1`:                               "accepts only",
		} {
			s.want("POST actions", `{"do": `+body+`}`, 400, want)
		}
		s.want("POST actions", `{"do": "move", "state": "live", "to": "q", "group_limit": "ordered"}`, 202, `"do":"move"`, `"left":1`)
		s.want("GET messages/2", "", 200, `"group_limit":"ordered"`)
		s.want("POST actions", `{"do": "move", "state": "ready", "to": "b", "group_limit": 2}`, 202, `"left":2`)
		askBody(s, s.server, "POST", "/api/v1/queues/b/actions", `{"do": "move", "state": "ready", "to": "q"}`)
		synctest.Wait()
		s.want("GET messages/2", "", 200, `"group_limit":"2"`)
	})
}
