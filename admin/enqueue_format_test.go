package admin_test

import (
	"regexp"
	"testing"

	"qserver/admin"
)

func TestBodyThatIsNoJSONNamesTheFormat(t *testing.T) {
	s := &admin.Server{}
	s.Attach(openStore(t))
	const mail = "/api/v1/queues/mail"
	example := regexp.QuoteMeta(`a message is a JSON object such as {\"body\": \"hello\"}`)
	requests := []request{{"POST", mail + "/take", "lease=1m", 400, `{"error":"invalid body: it is not valid JSON .*`}}
	for _, body := range []string{"hello", "body=hello", "{body: hello}", `"hello"`, "42", "t", "", `{"to": "ann"}`, "\x89PNG"} {
		requests = append(requests, request{"POST", mail + "/messages", body, 400, `.*"invalid body: .*` + example + `.*`})
	}
	talk(t, s, requests)
}
