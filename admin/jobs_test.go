package admin_test

import (
	"encoding/json"
	"os"
	"strings"
	"testing"

	"qserver/admin"
)

func jobSample(t *testing.T, name string) string {
	t.Helper()
	body, err := os.ReadFile("../jobs/jobinfo/testdata/" + name + ".txt")
	if err != nil {
		t.Fatal(err)
	}
	return string(body)
}

func enqueueJSON(body string) string {
	text, _ := json.Marshal(map[string]string{"body": body})
	return string(text)
}

func TestMessagesShowFrameworkJobs(t *testing.T) {
	s := &admin.Server{}
	s.Attach(openStore(t))
	defer s.Close()
	large := `{"job_class":"<b>Import</b>","job_id":"1","arguments":[7,"` + strings.Repeat("x", 100<<10) + `"]}`
	for _, body := range []string{jobSample(t, "celery-hidden"), large, "plain text"} {
		if w := askBody(t, s, "POST", "/api/v1/queues/q/messages", enqueueJSON(body)); w.Code != 200 {
			t.Fatal(w.Code, w.Body)
		}
	}
	const (
		celery = `"job":{"framework":"Celery","class":"shop.tasks.charge","id":"cd6e7ddc-[-0-9a-f]+","arguments":\[{"name":"args","value":"\(.+card.+,\)"}\]},`
		rails  = `"job":{"framework":"ActiveJob",[^\[]*\[{"value":"7"},{"value":"\\"x+…"}\],"truncated":true},`
	)
	talk(t, s, []request{
		{"GET", "/api/v1/queues/q/messages", "", 200, `(?s).*` + celery + `.*` + rails + `.*"size":10,"preview":"plain text".*`},
		{"GET", "/api/v1/queues/q/messages/1", "", 200, `.*` + celery + `.*`},
		{"GET", "/api/v1/queues/q/messages/2", "", 200, `.*` + rails + `.*`},
	})
	page := ask(t, s, "GET", "/queue?name=q&plain=1", "Accept", "text/html").Body.String()
	for _, cell := range []string{"<td>shop.tasks.charge args: (&lt;card&gt;,)</td>", "<td>&lt;b&gt;Import&lt;/b&gt; 7, &#34;xx", "xx…</td>", "<td>plain text</td>"} {
		if !strings.Contains(page, cell) {
			t.Errorf("the page without JavaScript lacks %s:\n%s", cell, page)
		}
	}
}
