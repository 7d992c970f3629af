package jobinfo

import "testing"

func TestSearchMatchesWholeWords(t *testing.T) {
	const uuid = "bb55ba0f-a435-4711-9cf8-f0b953f07034"
	for _, tt := range []struct {
		text         string
		found, other []string
	}{
		{"4711", []string{"4711", "gid://shop/User/4711", "order-4711.", "47110 4711", `"a\n4711"`, "顧客4711様", uuid + "-4711"},
			[]string{"", "47110", "x4711", "12:00:01.4711", "4711.5", uuid}},
		{uuid, []string{"id-" + uuid + "-a"}, []string{uuid + "0"}},
		{" SendInvoice\n", []string{`App\Jobs\SendInvoice`}, []string{"SendInvoiceReminder", "SendInvoice_2", "sendinvoice"}},
		{"Müller", []string{"('Müller',)"}, []string{"Mülleré"}},
		{"請求", []string{"五月の請求書"}, nil},
		{"a: 1, b: 2", []string{"J a: 1, b: 2"}, []string{"a: 2, b: 1", "a: 1, b: 20"}},
		{"Send…", []string{"SendInvoice"}, []string{"ReSend"}},
		{"42", []string{"shop1:42"}, []string{"10:42:07", envelopePrefix + `:2:{s:42:`, `{"body": "a/42+b`}},
		{"ann@example.com", []string{"to ann@example.com."}, []string{"mary.ann@example.com", "jo-ann@example.com", "ann@example.com.au"}},
		{"ann@example.com", []string{"(b'ann@example.com',)"}, []string{"ab'ann@example.com"}},
		{"4711", []string{"4711-22-3333"}, nil},
		{"12", nil, []string{"2025-12-01"}},
		{"brien@example.com", []string{"('brien@example.com',)"}, []string{"o'brien@example.com"}},
		{"@example.com", []string{"mary.ann@example.com"}, nil},
		{"to·4711", []string{"to\t4711"}, nil},
		{" ", nil, []string{"", "a b"}},
	} {
		for want, lines := range map[bool][]string{true: tt.found, false: tt.other} {
			for _, line := range lines {
				if NewSearch(tt.text).MatchesBody([]byte(line)) != want {
					t.Errorf("%q in %q: want %v", tt.text, line, want)
				}
			}
		}
	}
}

func TestWhateverIsDisplayedCanBeSearched(t *testing.T) {
	for name, sample := range samples(t) {
		body := []byte(sample)
		job := Describe(body)
		texts := []string{job.Class, job.ID, job.Class + " " + Arguments(job)}
		for _, a := range job.Arguments {
			texts = append(texts, a.Value)
		}
		for _, text := range texts {
			if text != "" && !NewSearch(text).MatchesBody(body) {
				t.Errorf("%s: %q is not found", name, text)
			}
		}
		for _, hidden := range []string{"4242", "maxTries", "queue_name"} {
			if NewSearch(hidden).MatchesBody(body) {
				t.Errorf("%s: %q is found, but not displayed", name, hidden)
			}
		}
	}
}
