package cron

import (
	"strconv"
	"strings"
	"testing"
	"time"
)

func TestErrorOfStoredLineOmitsMarker(t *testing.T) {
	const line = "0 0 1-7 * */7 Europe/Atlantis" // a zone that only the server which stored the line knows
	if _, err := ParseStored(line + bothDaysMarker); err == nil || !strings.HasPrefix(err.Error(), strconv.Quote(line)) {
		t.Errorf("got %v, want an error that starts with %q", err, line)
	}
}

// Stored lines must keep their meaning. go-cron 0.19 runs the first on other days, and refuses the others.
func TestLibraryReadsUnusualLinesAsBefore(t *testing.T) {
	friday := time.Date(2027, 1, 1, 12, 0, 0, 0, time.UTC)
	for line, want := range map[string]string{
		"0 0 * * 1-0/7": "2027-01-03 00:00",
		"0 0 29-0 * *":  "2027-01-29 00:00",
		"60-3 0 * * *":  "2027-01-02 00:00",
	} {
		spec, err := parse(line)
		if got := spec.Next(friday).Format("2006-01-02 15:04"); err != nil || got != want {
			t.Errorf("%q runs next at %s (%v), want %s", line, got, err, want)
		}
	}
}
