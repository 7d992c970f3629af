package cron_test

import (
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	"qserver/storage/cron"
)

// TestNext has the next runs of a line after a time. The zones change their clocks meanwhile.
func TestNext(t *testing.T) {
	for _, tt := range []struct{ name, line, after, want string }{
		{"a lost time comes at the end of the gap", "30 2 * * * Europe/Berlin", "2027-03-27T12:00:00Z",
			"28 Mar 03:00 +0200, 29 Mar 02:30 +0200"},
		{"a doubled time counts once", "30 2 * * * Europe/Berlin", "2027-10-30T12:00:00Z",
			"31 Oct 02:30 +0200, 1 Nov 02:30 +0100"},
		{"a lost time that meets the next one", "0 2,3 * * * Europe/Berlin", "2027-03-27T12:00:00Z",
			"28 Mar 03:00 +0200, 29 Mar 02:00 +0200"},
		{"a lost time on one day a year", "30 2 28 3 * Europe/Berlin", "2027-03-27T12:00:00Z",
			"28 Mar 03:00 +0200, 28 Mar 02:30 +0200"},
		{"every hour runs through a doubled hour", "*/30 * * * * Europe/Berlin", "2027-10-30T23:45:00Z",
			"31 Oct 02:00 +0200, 31 Oct 02:30 +0200, 31 Oct 02:00 +0100, 31 Oct 02:30 +0100, 31 Oct 03:00 +0100"},
		{"every hour has no run in a lost hour", "*/30 * * * * Europe/Berlin", "2027-03-28T00:15:00Z",
			"28 Mar 01:30 +0100, 28 Mar 03:00 +0200, 28 Mar 03:30 +0200"},
		{"every second hour, one of them lost", "0 */2 * * * Europe/Berlin", "2027-03-28T00:15:00Z",
			"28 Mar 03:00 +0200, 28 Mar 04:00 +0200"},
		{"every second hour, one of them doubled", "0 */2 * * * Europe/Berlin", "2027-10-30T23:45:00Z",
			"31 Oct 02:00 +0200, 31 Oct 04:00 +0100"},
		{"a lost midnight", "0 0 * * * America/Sao_Paulo", "2018-11-03T12:00:00Z",
			"4 Nov 01:00 -0200, 5 Nov 00:00 -0200"},
		{"behind a lost midnight", "0 1 4 11 * America/Sao_Paulo", "2018-11-04T02:00:00Z",
			"4 Nov 01:00 -0200, 4 Nov 01:00 -0300"},
		{"a doubled midnight", "0 0 * * * America/Havana", "2027-11-06T12:00:00Z",
			"7 Nov 00:00 -0400, 8 Nov 00:00 -0500"},
		{"half an hour lost", "15 2 * * * Australia/Lord_Howe", "2027-10-02T00:00:00Z",
			"3 Oct 02:30 +1100, 4 Oct 02:15 +1100"},
		{"half an hour doubled", "45 1 * * * Australia/Lord_Howe", "2027-04-03T00:00:00Z",
			"4 Apr 01:45 +1100, 5 Apr 01:45 +1030"},
		{"a lost day", "0 12 * * * Pacific/Apia", "2011-12-29T00:00:00Z",
			"29 Dec 12:00 -1000, 31 Dec 00:00 +1400, 31 Dec 12:00 +1400"},
		{"no zone is UTC", "0 6 * * 1-5", "2027-03-26T12:00:00Z",
			"29 Mar 06:00 +0000"},
		{"either day counts", "0 0 1 * 1", "2027-03-26T12:00:00Z",
			"29 Mar 00:00 +0000, 1 Apr 00:00 +0000, 5 Apr 00:00 +0000"},
		{"last day of the month", "0 0 L * *", "2027-02-01T00:00:00Z",
			"28 Feb 00:00 +0000, 31 Mar 00:00 +0000"},
		{"first Monday of the month", "0 9 * * MON#1", "2027-02-01T12:00:00Z",
			"1 Mar 09:00 +0000, 5 Apr 09:00 +0000"},
		{"29 February over the year 2100", "0 0 29 2 * America/New_York", "2096-03-01T00:00:00Z",
			"29 Feb 00:00 -0500"},
		{"a short form", "@weekly Europe/Berlin", "2027-03-26T12:00:00Z",
			"28 Mar 00:00 +0100, 4 Apr 00:00 +0200"},
		{"an interval", "every 36h", "2027-03-26T12:00:07Z",
			"28 Mar 00:00 +0000, 29 Mar 12:00 +0000"},
		{"one time", "at 2030-01-02T03:04:05+01:00", "2027-03-26T12:00:00Z",
			"2 Jan 03:04 +0100, never"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			spec, err := cron.Parse(tt.line)
			if err != nil {
				t.Fatal(err)
			}
			at, err := time.Parse(time.RFC3339, tt.after)
			if err != nil {
				t.Fatal(err)
			}
			var got []string
			for range strings.Count(tt.want, ",") + 1 {
				if at = spec.Next(at); at.IsZero() {
					got = append(got, "never")
					break
				}
				got = append(got, at.Format("2 Jan 15:04 -0700"))
			}
			if got := strings.Join(got, ", "); got != tt.want {
				t.Errorf("%s after %s:\n got %s\nwant %s", tt.line, tt.after, got, tt.want)
			}
		})
	}
}

func TestParseRefuses(t *testing.T) {
	for _, tt := range []struct{ line, want string }{
		{"", "write 'MINUTE HOUR"},
		{"0 6 * *", "write 'MINUTE HOUR"},
		{"0 6 * * * Europe/Berlin 2027", "write 'MINUTE HOUR"},
		{"61 6 * * *", `its minute can't be "61"`},
		{"0 6 * * monday", `its weekday can't be "monday"`},
		{"0 6 * * * Europe/Bärlin", "unknown time zone"},
		{"0 6 * * * Local", "unknown time zone"},
		{"0 6 * * * ../../etc/passwd", "unknown time zone"},
		{"0 6 * * * TZ=Europe/Berlin", "without TZ="},
		{"0 0 30 2 *", "that date never occurs"},
		{"@reboot", "write 'MINUTE HOUR"},
		{"every 10", "write an interval of 1s or more"},
		{"every 10ms", "write an interval of 1s or more"},
		{"every -1h", "write an interval of 1s or more"},
		{"at noon", "write the time as"},
		{"at 9999-12-31T23:59:59-01:00", "write the time as"}, // is in the year 10000
		{strings.Repeat("1,", 200) + "1 * * * *", "longer than 256 bytes"},
	} {
		if _, err := cron.Parse(tt.line); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%q: got %v, want an error with %q", tt.line, err, tt.want)
		}
	}
}

// FuzzNext checks that each run of a valid line comes strictly later than the time before, and that only a single time ends.
func FuzzNext(f *testing.F) {
	for _, line := range []string{"30 2 * * * Europe/Berlin", "*/7 * 31 * 1-5 America/Havana", "0 0 L * FRI#5", "@daily Africa/Casablanca",
		"every 10m", "at 2030-01-02T03:04:05Z", "* * 29 2 * Antarctica/Troll", "59 23 15W 1-3 * Pacific/Apia"} {
		f.Add(line, int64(1_800_000_000))
	}
	f.Fuzz(func(t *testing.T, line string, after int64) {
		spec, err := cron.Parse(line)
		if err != nil {
			return
		}
		const century = 100 * 365 * 24 * 3600
		at := time.Unix((after%century+century)%century, 0)
		for range 4 {
			next := spec.Next(at)
			if next.IsZero() && strings.Fields(spec.Stored())[0] == "at" {
				return
			}
			if !next.After(at) {
				t.Fatalf("%q after %s: %s; want a later time", line, at.UTC(), next)
			}
			at = next
		}
	})
}
