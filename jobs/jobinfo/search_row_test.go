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

func TestAnySeparatorSelectsLikeARow(t *testing.T) {
	const model = `O:5:"Order":2:{s:10:"primaryKey";s:2:"id";s:10:"attributes";a:2:{s:2:"id";i:1;s:5:"cents";i:4711;}}`
	laravel := func(command string) string {
		return fmt.Sprintf(`{"uuid":"u","displayName":"J","job":"j","data":{"commandName":"J","command":%q}}`, command)
	}
	celery := func(kwargs string) string { return shortenedTask("application/json", `[[], `+kwargs+`, {}]`) }

	for _, tt := range []struct {
		name, value, body string
		want              bool
	}{
		{"customer", "4711", `{"customer":4711}`, true},
		{"customer", "4711", `a:1:{s:8:"customer";i:4711;}`, true},
		{"customer", "4711", "Dear customer: 4711 is your number", true},
		{"customer", "4711", railsJob(map[string]any{"customer": 4711}), true},
		{"customer", "4711", laravel(serializedObject("J", "customer", "i:4711;")), true},
		{"customer", "4711", celery(`{"customer": 4711}`), true},
		{"order.cents", "4711", `{"order":{"cents":4711}}`, true},
		{"order.cents", "4711", laravel(serializedObject("J", "order", model)), true},
		{"name", "Ann Lee", railsJob(map[string]any{"name": "Ann Lee"}), true},
		{"name", "Ann", `{"name":"\u0041nn"}`, true},
		{"氏名", "山田", `{"氏名":"\u5c71\u7530"}`, true},
		{"url", "https://a.example/?b=c", `{"url":"https:\/\/a.example\/?b=c"}`, true},
		{"cc", "null", celery(`{"cc": null}`), true},
		{"city", "Zürich", `{"city":"Zürich"}`, true},
		{"customer", "4711", `{"customer":47110}`, false},
		{"customer", "4711", `{"customer":1,"cents":4711}`, false},
		{"customer", "4711", railsJob(map[string]any{"customer": 1, "cents": 4711}), false},
	} {
		body := []byte(tt.body)
		row := NewSearch(tt.name + ": " + tt.value)

		for _, separator := range []string{": ", " ", "=", " = ", ":"} {
			text := tt.name + separator + tt.value
			for _, search := range []Search{NewSearch(text), NewSearch(strings.ToUpper(text)).IgnoringCase()} {
				if got := search.Check(body, 0).Matched; got != tt.want {
					t.Errorf("%q in %s: got %v, want %v", search.query, body, got, tt.want)
				}
			}

			if got, want := NewSearch(text).Explain(body, 0), row.Explain(body, 0); got != want {
				t.Errorf("%q in %s is explained as %+v, want %+v", text, body, got, want)
			}
			if got, want := NewSearch(text).Fields(body), row.Fields(body); tt.want && !slices.Equal(got, want) {
				t.Errorf("%q in %s has the fields %q, want %q", text, body, got, want)
			}
		}
	}
}

func TestAnySeparatorInTheJobLog(t *testing.T) {
	for _, text := range []string{"customer: 4711", "customer 4711", "customer=4711"} {
		for class, arguments := range map[string]string{"MailJob": "{customer: 4711}", "": `{"customer":4711}`} {
			if !NewSearch(text).Matches(class, "", arguments) {
				t.Errorf("%q does not find %s %s", text, class, arguments)
			}
			if other := strings.Replace(arguments, "4711", "47110", 1); NewSearch(text).Matches(class, "", other) {
				t.Errorf("%q finds %s %s", text, class, other)
			}
		}
	}
}

func BenchmarkSearchOfTwoWords(b *testing.B) {
	arguments := map[string]any{"customer": 1234, "note": strings.Repeat("Some words. ", 20)}
	for name, body := range map[string]string{
		"rails": railsJob(arguments),
		"json":  fmt.Sprintf(`{"customer":1234,"note":%q}`, arguments["note"]),
		"text":  fmt.Sprint(arguments["note"]),
	} {
		for _, text := range []string{"customer 4711", "Ann Lee"} {
			b.Run(name+"/"+text, func(b *testing.B) {
				search, body := NewSearch(text).IgnoringCase(), []byte(body)
				for b.Loop() {
					search.Check(body, 0)
				}
			})
		}
	}
}
