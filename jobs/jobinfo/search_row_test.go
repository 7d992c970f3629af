package jobinfo

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

func TestMatchRowFindsItsJob(t *testing.T) {
	const model = `O:5:"Order":2:{s:10:"primaryKey";s:2:"id";s:10:"attributes";a:2:{s:2:"id";i:1;s:5:"cents";i:4999;}}`
	command := serializedObject("J", "order", model)
	long := strings.Repeat("word ", 20)

	for _, body := range []string{
		`{"order":4999}`,
		`{"order":"4999"}`,
		`{"a.b":{"c: d":[1,{"É":[4999]}]}}`,
		`{"totals":{"4999":true}}`,
		`{"note":" line\n4999 \"quoted\" C:\\new "}`,
		`{"note":"` + long + `4999"}`,
		`{"note":"4999 ` + long + `"}`,
		`{"note":"` + long + `4999 ` + long + `"}`,
		`{"json":"{\"text\":\"Hi\\n4999\"}"}`,
		`a:1:{s:5:"order";i:4999;}`,
		railsJob(map[string]any{"order": map[string]string{"number": "4999"}}),
		`{"job_class":"Job::4999","job_id":"j","arguments":[]}`,
		`{"job_class":"J","job_id":"4999","arguments":[]}`,
		fmt.Sprintf(`{"uuid":"u","displayName":"J","job":"j","data":{"commandName":"J","command":%q}}`, command),
		celeryMessage("application/json", "()", "{'order': 4999}", `[[], {"order": 4999}, {}]`),
	} {
		match := NewSearch("4999").Explain([]byte(body), 0)
		row := match.Field + ": " + match.Excerpt

		for _, search := range []Search{NewSearch(row), NewSearch(row).IgnoringCase()} {
			got := search.Explain([]byte(body), 0)
			if !search.Check([]byte(body), 0).Matched || got.Field != match.Field {
				t.Errorf("the row %q in %s: got %+v, want a match in that field", row, body, got)
			}
			if other := strings.ReplaceAll(body, "4999", "4998"); search.Check([]byte(other), 0).Matched {
				t.Errorf("the row %q finds %s, want no match", row, other)
			}
		}
	}
}

func TestMatchRowNeedsTheWholePathAndValue(t *testing.T) {
	for _, tt := range []struct {
		text, body string
		want       bool
	}{
		{"order: 4999", `{"cents":4999,"order":1}`, false},
		{"order: 4999", `{"order":49990}`, false},
		{"order: 4999", `{"order":"4999 b"}`, false},
		{"order: 4999", `{"order":"a 4999"}`, false},
		{"order: 4999", `{"Order":4999}`, false},
		{"order: 4999", `{"refund":{"order":4999}}`, false},
		{"order: 4999", `{"order":{"cents":4999}}`, false},
		{"orders: 4999", `{"order":4999,"orders":1}`, false},
		{"order: …4999", `{"order":14999}`, false},
		{"order: …", `{"order":4999}`, false},
		{"order: 4999", `{"order":4999,"body_encoding":"base64"}`, false},
		{"order: 49…", `{"order":4999}`, true},
		{"order: 4999", "your order: 4999 has shipped", true},
	} {
		if got := NewSearch(tt.text).Check([]byte(tt.body), 0).Matched; got != tt.want {
			t.Errorf("%q in %s: got %v, want %v", tt.text, tt.body, got, tt.want)
		}
	}
}

func TestFields(t *testing.T) {
	for body, want := range map[string][]string{
		`{"order":4999,"items":[{"cents":4999},{"cents":4999}],"n":1}`: {"order", "items.cents"},
		"order 4999": {""},
		celeryMessage("application/json", "()", "{'n': 1, 'cents': 4999}", "[]"): {"kwargs.cents"},
	} {
		if got := NewSearch("4999").Fields([]byte(body)); !slices.Equal(got, want) {
			t.Errorf("the fields with 4999 in %s: got %q, want %q", body, got, want)
		}
	}
}
