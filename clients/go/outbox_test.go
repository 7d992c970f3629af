package qserver

import (
	"strings"
	"testing"
)

func TestOutboxOptionErrorsSayWhatIsExpected(t *testing.T) {
	for options, want := range map[string]string{
		`{"delay": "1h"}`:                "option delay: expected a number of seconds",
		`{"at": "2027-01-07T00:00:00Z"}`: "option at: expected a Unix time in seconds",
		`{"priority": -1}`:               "option priority: expected an integer from 0 to 4294967295",
		`{"groupLimit": 1}`:              `option "groupLimit": expected at, batch,`,
	} {
		_, err := parseOutboxOptions([]byte(options))
		if err == nil || !strings.HasPrefix(err.Error(), "invalid argument: "+want) {
			t.Errorf("%s: got %v, want %s", options, err, want)
		}
	}
}
