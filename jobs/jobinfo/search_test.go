package jobinfo

import (
	"os"
	"strings"
	"testing"
)

func TestSearchMatchesWholeWords(t *testing.T) {
	const uuid = "bb55ba0f-a435-4711-9cf8-f0b953f07034"
	encoded := strings.Repeat("Zm9v/42+", 100)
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
		{"42", []string{"a/42+b", encoded + " 42", strings.Repeat("a+", 300) + "42"}, []string{encoded}},
		{"12", nil, []string{"2025-12-01"}},
		{"brien@example.com", []string{"('brien@example.com',)"}, []string{"o'brien@example.com"}},
		{"@example.com", []string{"mary.ann@example.com"}, nil},
		{"to·4711", []string{"to\t4711"}, nil},
		{"山田", []string{`{"name":"\u5c71\u7530"}`, `"\\u5C71\\u7530"`}, nil},
		{"𠮷田", []string{`\ud842\udfb7\u7530`}, []string{`\ud842\u7530`}},
		{"Jos", nil, []string{`Jos\u00e9`}},
		{"User/4711", []string{`"User\/4711"`}, nil},
		{recipient, []string{`'o\'neil@example.com'`, `o\u0027neil@example.com`}, nil},
		{"a a", []string{"ba a a"}, []string{"ba a ab"}},
		{" ", nil, []string{"", "a b"}},
	} {
		for want, lines := range map[bool][]string{true: tt.found, false: tt.other} {
			for _, line := range lines {
				if NewSearch(tt.text).Check([]byte(line), 0).Matched != want {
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
			if text != "" && !NewSearch(text).Check(body, 0).Matched {
				t.Errorf("%s: %q is not found", name, text)
			}
		}
		for _, hidden := range []string{"4242", "maxTries", "queue_name"} {
			if NewSearch(hidden).Check(body, 0).Matched {
				t.Errorf("%s: %q is found, but not displayed", name, hidden)
			}
		}
	}
}

// produced returns a body that the scripts in testdata/produced had a framework write.
func produced(t testing.TB, name string) []byte {
	body, err := os.ReadFile("testdata/produced/" + name + ".txt")
	if err != nil {
		t.Fatal(err)
	}
	return body
}

const recipient = "o'neil@example.com"

func TestStoredJobsAreSearchedWhole(t *testing.T) {
	for name, text := range map[string]string{
		"activejob-mail": "6999", "celery-list": "4900", "celery-mail": recipient, "celery-compressed": recipient, "celery-login": recipient,
		"celery-chain": recipient, "celery-deep": recipient, "celery-shadow": "shop.send", "laravel-mail": "4711", "laravel-chain": recipient,
		"laravel-named": "123", "symfony-mail": recipient, "symfony-signed": recipient, "symfony-signed-binary": recipient,
		"celery-link": "4711", "celery-types": recipient, "symfony-attachment": "4712", "symfony-templated": "4713",
		"laravel-named-closure": recipient,
	} {
		body := produced(t, name)
		if !NewSearch(text).Check(body, 0).Matched {
			t.Errorf("%s: %q is not found", name, text)
		}
		for _, other := range []string{"0", "2", "5", "18", "41", "76", "s", "sha256", "priority", "neil@example.com"} {
			if NewSearch(other).Check(body, 0).Matched {
				t.Errorf("%s: %q is found", name, other)
			}
		}
	}
	long := strings.Replace(string(produced(t, "activejob-mail")), "<p>", strings.Repeat("<p>", MaxInput), 1)
	for _, body := range []string{long, strings.Repeat(" ", MaxInput) + recipient} {
		if !NewSearch(recipient).Check([]byte(body), 0).Matched {
			t.Errorf("the end of %.20q is not searched", body)
		}
	}
}

func TestSearchIgnoringCase(t *testing.T) {
	for text, line := range map[string]string{"dora@example.COM": "Dora@Example.com", "émile": `\u00c9mile`, `app\notify`: `App\Notify`} {
		if s := NewSearch(text); s.In(line) || !s.IgnoringCase().In(line) {
			t.Errorf("%q must match %q only if case is ignored", text, line)
		}
	}
	if !NewSearch("aB").IgnoringCase().Matches("J", "Ab", "") {
		t.Error("the job ID is not found")
	}
}

func TestCeleryBinaryBodiesAreSearchedByValue(t *testing.T) {
	for name, texts := range map[string][]string{"celery-pickle": {"dora@example.com", "19.99"}, "celery-msgpack": nil} {
		body := produced(t, name)
		for _, text := range append(texts, "4711", "-70000", "1099511627776", "1.25", "山田", "bytes", strings.Repeat("y", 65), "chained") {
			if !NewSearch(text).Check(body, 0).Matched {
				t.Errorf("%s: %q is not found", name, text)
			}
		}
		for _, text := range []string{"471", "5", "A", "K", "h", "priority", "callbacks", "celery", "hunter2"} {
			if NewSearch(text).Check(body, 0).Matched {
				t.Errorf("%s: %q is found", name, text)
			}
		}
	}
}

func TestPickleWithUnusualValues(t *testing.T) {
	for data, want := range map[string]string{
		"G\x7e\x37\xe4\x3c\x88\x00\x75\x9c\x85.":   "1e+300",
		"\x8b\x01\x00\x00\x00\x05K\x07\x86.":       "7", // LONG4
		"]\x94h\x00\x85\x94a0h\x01K\x07\x86.":      "7", // after a tuple that contains itself
		"(]\x94(h\x00NNNt\x94aNNN1h\x01K\x07\x86.": "7", // likewise, with four elements
	} {
		c := parsedJob{arguments: parsePickle(data).members()}
		if got := c.decodedText(len(data)); !NewSearch(want).In(got) {
			t.Errorf("%q: got %q, want it to contain %q", data, got, want)
		}
	}
}
