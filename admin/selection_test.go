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
