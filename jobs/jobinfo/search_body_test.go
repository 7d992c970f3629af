package jobinfo

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
)

// railsJob returns an ActiveJob payload with the arguments.
func railsJob(arguments ...any) string {
	encoded, _ := json.Marshal(arguments)
	return fmt.Sprintf(`{"job_class":"MailJob","job_id":"j-1","arguments":%s}`, encoded)
}

const phpJob = `a:3:{s:4:"user";i:7;s:2:"to";a:2:{i:0;s:18:"dora12@example.com";i:1;b:1;}i:55;N;}`

func TestSearchMatchesValuesNotTheirEncoding(t *testing.T) {
	for _, tt := range []struct{ body, found, other string }{
		{phpJob, `7 55 user dora12@example.com i:7; "user";i:7 s:18:"dora… "to" ` + phpJob, "18 0 1 2 3 4 a s i b N i:18;"},
		{"mail|" + phpJob + "|9", "mail 7 9", "18"},
		{railsJob(phpJob), `7 s:4:\"user\"`, "18 s"},
		{`a:2:{s:5:"token";s:1:"x";s:1:"k";a:1:{i:0;i:9;}}`, "9", "0 1 5"},
		{`O:3:"Job":1:{s:1:"k";N;}`, `"Job" "Job":1:{`, "1 3"},
		{`a:2:{i:5;N;i:1;N;}`, "5 1", "2"},
		{`quota:4711:{"text":"Hi\nlee"}`, "quota 4711 lee", "quot nlee"},
		{`media:4711:{} PO:4712:"C:\x"`, "media 4711 PO 4712", "medi P"},
		{`a:2:{i:0;i:7;i:1;s:18`, "7", "18"},
		{`s:11:"x";i:0;s:18";`, "18 0", "11"},
		{"O:3:\"Job\":1:{s:5:\"\x00*\x00id\";s:6:\"C:\\new\";}", "Job id new ·*·id", "3 1 O ew"},
		{`{"text":"Hi\nlee@example.com"}`, `lee@example.com Hi\nlee@example.com`, "nlee@example.com"},
		{`send [1, "\fa\bc\t"]`, "a c", "fa bc t"},
		{`{"user":"CORP\\nlee"}`, `nlee CORP\nlee CORP\\nlee`, "lee"},
		{`{"json":"{\"text\":\"Hi\\nlee\"}"}`, "lee", "nlee"},
		{railsJob("Hi\nlee", `C:\temp`, "\x01one"), `lee temp one Hi\nlee \x01one`, "nlee emp x01one"},
		{`["\u0034711"]`, "4711", "u0034711 711"},
		{`CORP\nlee`, "nlee", "lee"},
		{`copy "C:\new" 'Hi\nlee'`, "new lee", ""},
	} {
		summary, ok := defaultMasker.Summarize([]byte(tt.body))
		if !ok {
			summary.Arguments = defaultMasker.SummarizePlain([]byte(tt.body), 1024)
		}

		for want, texts := range map[bool]string{true: tt.found, false: tt.other} {
			for text := range strings.FieldsSeq(texts) {
				s := NewSearch(text)
				if got := s.Check([]byte(tt.body), 0); got != (Result{Matched: want}) {
					t.Errorf("%s in %q: got %+v, want a match: %v", text, tt.body, got, want)
				}
				if got := s.Matches(summary.Class, summary.ID, summary.Arguments); got != want {
					t.Errorf("%s in the job log's %q: got %v, want %v", text, summary.Arguments, got, want)
				}
			}
		}
	}
}

func TestSearchReportsUnreadBodies(t *testing.T) {
	const marshaled = "\x04\bI\"\x15dora@example.com\x06:\x06ET"
	unread := Result{Unread: true}
	for _, tt := range []struct {
		text, body string
		flags      uint32
		want       Result
	}{
		{"dora@example.com", marshaled, 1, Result{Matched: true}},
		{"4711", marshaled, 1, unread},
		{"I", marshaled, 1, unread},
		{"4711", "\xd0\x07\x00\x00\x034711\xe0", 80, unread}, // FastLZ
		{"4711", "order 4711", 80, Result{Matched: true}},
		{"4711", "order\t4712\r\n", 80, Result{}},
		{"4711", "\x78\x9c\x01 4711", 2, unread},
		{"4711", "(lp0\nI4711\na.", 1, unread},
		{"4711", "", 0, Result{}},
		{"Müller", "M\xfcller 7", 0, unread},
		{"7", "M\xfcller 7", 0, Result{Matched: true}},
		{"4711", `{"body": "abc`, 0, unread},
		{"4711", strings.TrimSuffix(railsJob("abc"), `"]}`), 0, unread},
		{"4711", `{"uuid":"u","displayName":"J","job":"j","data":{"commandName":"J","command":"eyJpdiI6"}}`, 0, unread},
	} {
		if got := NewSearch(tt.text).Check([]byte(tt.body), tt.flags); got != tt.want {
			t.Errorf("%s in %q with flags %d: got %+v, want %+v", tt.text, tt.body, tt.flags, got, tt.want)
		}
	}
}

func TestExplain(t *testing.T) {
	const model = `O:5:"Order":2:{s:10:"primaryKey";s:2:"id";s:10:"attributes";a:2:{s:2:"id";i:1;s:11:"total_cents";i:4999;}}`
	laravelJob := func(order string) string {
		command := `O:1:"J":1:{s:5:"order";` + order + "}"
		return fmt.Sprintf(`{"uuid":"u","displayName":"J","job":"j","data":{"commandName":"J","command":%q}}`, command)
	}

	for _, tt := range []struct{ text, body, field, excerpt string }{
		{"4999", laravelJob(model), "order.total_cents", "4999"},
		{"4999", laravelJob(`C:5:"Order":7:{i:4999;}`), "order", "4999;"},
		{"7", phpJob, "user", "7"},
		{"lee", `{"a":"\\nlee","b":[{"c":"İİ\nLee"}]}`, "b.c", "İİ·Lee"},
		{"mailjob", railsJob(), "(class)", "MailJob"},
		{"j-1", railsJob(), "(id)", "j-1"},
		{"1, 2", railsJob(1, 2), "", "MailJob 1, 2"},
		{"7", strings.Repeat("preceding ", 9) + "7" + strings.Repeat(" following", 9), "", "… preceding preceding 7 following following fol…"},
	} {
		want := Result{Matched: true, Field: tt.field, Excerpt: tt.excerpt}
		if got := NewSearch(tt.text).IgnoringCase().Explain([]byte(tt.body), 0); got != want {
			t.Errorf("%s in %s: got %+v, want %+v", tt.text, tt.body, got, want)
		}
	}
}
