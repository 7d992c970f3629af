package admin_test

import (
	"testing"

	"qserver/admin"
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
