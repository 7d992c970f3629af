package errorclass_test

import (
	"testing"

	"qserver/jobs/errorclass"
)

// The third column has the groups of the release that masked hosts. Filters and repairs must still find its dead letters.
func TestHostsSeparateGroups(t *testing.T) {
	for _, tt := range []struct{ error, want, earlier string }{
		{"HTTP 503 from https://a.example/x", "HTTP 503 from https://a.example/‹path›", "HTTP 503 from https:‹path›"},
		{"HTTP 503 from https://b.example/y/17?id=4", "HTTP 503 from https://b.example/‹path›?id=‹n›", "HTTP 503 from https:‹path›?id=‹n›"},
		{"GET https://a.example: timeout", "GET https://a.example: timeout", "GET https:‹path› timeout"},
		{"GET https://a.example/ failed", "GET https://a.example/ failed", "GET https:‹path› failed"},
		{`Get "http://10.0.0.7:8080/v1/x": EOF`, `Get "http://‹n›.‹n›.‹n›.‹n›:‹n›/‹path›": EOF`, `Get "http:‹path›‹path›": EOF`},
		{"tcp://shop42.example:6379 refused in /srv/a.php:7", "tcp://shop‹n›.example:‹n› refused in ‹path›", "tcp:‹path› refused in ‹path›"},
		{"amqp://ann:secret@a.example/x", "amqp:‹path›‹address›", "amqp:‹path›‹address›"},
		{"file:///srv/x is missing", "file:‹path› is missing", "file:‹path› is missing"},
		{"bad URL ://", "bad URL :‹path›", "bad URL :‹path›"},
	} {
		text, group := errorclass.Of([]byte(tt.error))
		if earlier := errorclass.EarlierTexts(text)[0]; string(text) != tt.want || string(earlier) != tt.earlier {
			t.Errorf("%q: got %q, earlier %q; want %q, earlier %q", tt.error, text, earlier, tt.want, tt.earlier)
		}
		if again, same := errorclass.Of(text); same != group {
			t.Errorf("the text %q of a group is in the group %q", text, again)
		}
	}
}
