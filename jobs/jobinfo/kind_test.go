package jobinfo

import (
	"strings"
	"testing"
)

// kindBodies maps bodies that have a kind, or nearly so, to their descriptions.
var kindBodies = map[string]string{
	`{"kind":"a.B:c-d_1","params":null}`:                           "JSON a.B:c-d_1",
	" {\r\n\t\"kind\" : \"k\" ,\n \"params\" : {}\n}\n":            "JSON k",
	`{"kind":"k","params":7}`:                                      "JSON k|7",
	`{"kind":"k","params":[1,"a"]}`:                                `JSON k|[1, "a"]`,
	`{"kind":"k","params":{"a":1},"tenant":2,"kind":"other"}`:      `JSON k|a=1|tenant=2|kind="other"`,
	`{"kind":"k","params":{"a":1},"job_class":"J","job_id":"1"}`:   `JSON k|a=1|job_class="J"|job_id="1"`,
	`{"kind":"k","params":oops}`:                                   "JSON k|truncated",
	`{"kind":"k","params":1}` + "\n" + `{"kind":"k","params":2}`:   "JSON k|1|truncated",
	`{"kind":"` + strings.Repeat("k", 100) + `","params":{"a":1}}`: "JSON " + strings.Repeat("k", 100) + "|a=1",

	`{"kind":"` + strings.Repeat("k", 101) + `","params":{}}`: "",
	`{"kind":"diabetes"}`:                    "",
	`{"kind":"k","args":{}}`:                 "",
	`{"kind":"k","id":1,"params":{}}`:        "",
	`{"params":{},"kind":"k"}`:               "",
	`[{"kind":"k","params":{}}]`:             "",
	`{"kind":"","params":{}}`:                "",
	`{"kind":7,"params":{}}`:                 "",
	`{"kind":"ann@example.com","params":{}}`: "",
	`{"kind":"k ","params":{}}`:              "",
	`{"kind":"\u006b","params":{}}`:          "",
	`{"uuid":"{"kind":"k","params":{}}`:      "",
}

func TestKindIsTheClass(t *testing.T) {
	for body, want := range kindBodies {
		if got := describe(t, body); got != want {
			t.Errorf("%s: got %q, want %q", body, got, want)
		}
	}
}

func TestSearchFindsKindAndParams(t *testing.T) {
	body := []byte(`{"kind": "ship", "params": {"order": {"id": 7}, "to": "Zo\u00eb"}, "tenant": "acme"}`)
	for text, want := range map[string]string{"ship": classField, "7": "order.id", "order.id: 7": "order.id", "Zoë": "to", "acme": "tenant"} {
		if got := NewSearch(text).Explain(body, 0); !got.Matched || got.Field != want {
			t.Errorf("search for %q: got %+v, want a match in %s", text, got, want)
		}
	}
}

func TestSearchFindsKindAsWritten(t *testing.T) {
	const body = `{"kind":"sms","params":{"to":"bob","n":1}}`
	for _, c := range []struct {
		body, text string
		want       bool
	}{
		{body, `"to":"bob"`, true},
		{body, `"kind":"sms"`, true},
		{body, body, true},
		{body, `"to":"eve"`, false},
		{body, "params", false},
		{body + "\n" + `{"kind":"sms","params":{"to":"eve"}}`, "eve", true},
	} {
		if got := NewSearch(c.text).Explain([]byte(c.body), 0); got.Matched != c.want {
			t.Errorf("search for %s in %s: got %+v", c.text, c.body, got)
		}
	}
}

func TestParamsAreMasked(t *testing.T) {
	for _, params := range []string{
		`{"password":"hunter2"}`, `{"user":{"api_key":"hunter2"}}`, `{"name":"password","value":"hunter2"}`,
		`["Authorization","hunter2"]`, `["--password","hunter2","-v"]`, `"https://ann:hunter2@example.com/"`, `1,"token":"hunter2"`,
	} {
		got, _ := defaultMasker.Summarize([]byte(`{"kind":"k","params":` + params + `}`))
		if got.Class != "k" || strings.Contains(got.Arguments, "hunter2") || !strings.Contains(got.Arguments, Mask) {
			t.Errorf("%s: got %+v, want the class k and a masked secret", params, got)
		}
	}
}
