package errorclass_test

import (
	"strings"
	"testing"

	"qserver/jobs/errorclass"
)

func TestStatusCodesSeparateGroups(t *testing.T) {
	for separate, errors := range map[bool][]string{
		true: {
			"HTTP #", "HTTP #.", "HTTP/1.1 # Oops", "HTTPError: HTTP Error #: Oops", "HTTPError: # Server Error: for url: https://a.test/17",
			"Request failed with status code #", "status=#", `{"statusCode":#}`, "GET /users/17 returned # after 30 ms", "SMTP # try later",
			"# try later", "SMTPDataError: (#, b'no')", "Net::SMTPServerBusy: # try later", "upstream: # Service Unavailable", "RuntimeError: HTTP # for order 7",
		},
		false: {
			"user # not found", "KeyError: #", "timeout after # ms", "HTTP timeout: # ms", "HTTP timeout: #ms", "HTTP call for order # failed", "# rows failed",
			"HTTP error, order_id: #", "error #.25", "status #1", "GET /users/#", "http dial host:#", "#@example.com bounced", "HTTP request id=#", "line #: Oops",
		},
	} {
		for _, e := range errors {
			for _, codes := range [][2]string{{"404", "503"}, {"421", "550"}} {
				a, groupA := errorclass.Of([]byte(strings.ReplaceAll(e, "#", codes[0])))
				b, groupB := errorclass.Of([]byte(strings.ReplaceAll(e, "#", codes[1])))
				if (groupA != groupB) != separate {
					t.Errorf("%q: groups %q and %q, want separate = %v", e, a, b, separate)
				}
				old, _ := errorclass.Of([]byte(strings.ReplaceAll(e, "#", "999")))
				if got := errorclass.MaskStatusCodes(a); string(got) != string(old) {
					t.Errorf("%q without its code is %q, want %q", a, got, old)
				}
			}
		}
	}
}
