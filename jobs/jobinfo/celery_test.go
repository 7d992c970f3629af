package jobinfo

import (
	"strings"
	"testing"
)

func TestTextFromCeleryListingFindsEveryTask(t *testing.T) {
	const (
		repr    = `'client_id': 1234, 'name': 'O\'Neil', 'paid': True, 'note': None`
		encoded = `"client_id": 1234, "name": "O'Neil", "paid": true, "note": null`
		pickled = ")}(\x8c\x09client_idM\xd2\x04\x8c\x04name\x8c\x06O'Neil\x8c\x04paid\x88\x8c\x04noteNu}\x87."
		packed  = "\x93\x90\x84\xa9client_id\xcd\x04\xd2\xa4name\xa6O'Neil\xa4paid\xc3\xa4note\xc0\x80"
	)
	long := `"html": "Hi ` + strings.Repeat("x", maxReprLength) + `"`
	task := func(repr, kwargs string) string { return celeryMessage(jsonType, "()", repr, "[[], "+kwargs+", {}]") }

	for name, tt := range map[string]struct {
		body   string
		listed bool
	}{
		"short":          {task("{"+repr+"}", "{"+encoded+"}"), true},
		"before the cut": {task("{"+repr+", 'html': 'Hi...'}", "{"+encoded+", "+long+"}"), true},
		"after the cut":  {task("{'html': 'Hi "+strings.Repeat("x", maxReprLength-14)+"...', ...}", "{"+long+", "+encoded+"}"), false},
		"deep":           {task("{'a': [[{...}]]}", `{"a": [[{`+encoded+`}]]}`), true},
		"chained":        {shortenedTask(jsonType, `[[], {}, {"chain": [{"task": "t", "kwargs": {`+encoded+`}}]}]`), false},
		"pickle":         {shortenedTask(pickleType, pickled), false},
		"msgpack":        {shortenedTask(msgpackType, packed), false},
	} {
		for text, want := range map[string]bool{repr: true, "'client_id': 1234": true, "O'Neil": true, "'client_id': 123": false} {
			if got := NewSearch(text).Check([]byte(tt.body), 0); got != (Result{Matched: want}) {
				t.Errorf("%s: a search for %s gave %+v, want a read body with Matched:%v", name, text, got, want)
			}
		}
		for _, text := range []string{"client_id: 1234", `"O'Neil"`, `"O\'Neil", paid: true`, "null"} { // as 1.5 listed a body's values
			if got := NewSearch(text).Check([]byte(tt.body), 0); name != "short" && !got.Matched {
				t.Errorf("%s: a search for %s gave %+v, want a match", name, text, got)
			}
		}
		if got := describe(t, tt.body); tt.listed && !strings.Contains(got, repr) {
			t.Errorf("%s: listed as %s, want it to contain %s", name, got, repr)
		}
	}
}

func TestLoggedCeleryTaskIsFoundInBothSyntaxes(t *testing.T) {
	const arguments = `kwargs: {'id': 7, 'name': 'O\'Neil', 'paid': True, 'text': 'False, sorry', 'note': None}`
	for text, want := range map[string]bool{
		"'id': 7": true, `id: 7, name: "O'Neil"`: true, "id: 8": false, "paid: true": true, "null": true, "false": false,
	} {
		if got := NewSearch(text).Matches("shop.send", "", arguments); got != want {
			t.Errorf("a search for %s in %s gave %v, want %v", text, arguments, got, want)
		}
	}
}

func TestCeleryTypesAreFoundAsHeadersShowThem(t *testing.T) {
	for repr, encoded := range map[string]string{
		"Decimal('19.90')": `"decimal", "__value__": "19.90"`,
		"UUID('bb55ba0f-a435-4711-9cf8-f0b953f07034')": `"uuid", "__value__": {"hex": "bb55ba0fa43547119cf8f0b953f07034"}`,
	} {
		body := shortenedTask(jsonType, `[[], {"a": {"__type__": `+encoded+`}}, {}]`)
		if got := NewSearch("'a': "+repr).Check([]byte(body), 0); !got.Matched {
			t.Errorf("a search for %s in %s gave %+v, want a match", repr, encoded, got)
		}
	}

	const inHeader = `datetime.date(2026, 5, 6), None, True, 1.25, {7: 'o\'clock\n'}, (1,)` // JSON has no dates, numeric keys or tuples
	if got := NewSearch(inHeader).Check(produced(t, "celery-types"), 0); !got.Matched {
		t.Errorf("a search for %s in celery-types gave %+v, want a match", inHeader, got)
	}
}

func TestCeleryBodyThatIsNotSearchedWholeIsUnread(t *testing.T) {
	for name, body := range map[string]string{
		"other serializer":  shortenedTask("application/x-yaml", "- [needle]"),
		"other compression": strings.Replace(shortenedTask(jsonType, `[["needle"], {}, {}]`), "x-gzip", "x-bz2", 1),
		"other pickle":      shortenedTask(pickleType, "((Vneedle\ntt."),
		"pickled date":      shortenedTask(pickleType, "\x8c\x08datetime\x8c\x04date\x93C\x04\x07\xea\x05\x06\x85R\x85}}\x87."),
		"pickled time":      shortenedTask(pickleType, "\x8c\x08datetime\x8c\x04time\x93C\x06\x01\x02\x03\x00\x00\x00\x85R\x85}}\x87."),
		"128 bits, as UUID": shortenedTask(pickleType, "\x8a\x100123456789abcdef\x85}}\x87."),
		"msgpack extension": shortenedTask(msgpackType, "\x93\x91\xd4\x01\x07\x80\x80"),
		"cut off":           shortenedTask(jsonType, `[[], {}, {"chain": [`),
		"masked by signal":  celeryMessage(jsonType, "(<hidden>,)", "{}", `[["needle"], {}, {}]`),
		"masked":            string(produced(t, "celery-masked")),
	} {
		if got := NewSearch("needle").Check([]byte(body), 0); !got.Unread {
			t.Errorf("%s: a search gave %+v, want an unread body", name, got)
		}
	}
}
