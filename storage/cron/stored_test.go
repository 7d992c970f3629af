package cron

import (
	"strconv"
	"strings"
	"testing"
)

func TestErrorOfStoredLineOmitsMarker(t *testing.T) {
	const line = "0 0 1-7 * */7 Europe/Atlantis" // a zone that only the server which stored the line knows
	if _, err := ParseStored(line + bothDaysMarker); err == nil || !strings.HasPrefix(err.Error(), strconv.Quote(line)) {
		t.Errorf("got %v, want an error that starts with %q", err, line)
	}
}
