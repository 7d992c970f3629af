package client

import (
	"strings"
	"testing"
	"time"
	_ "time/tzdata"
)

func TestParseRangeTime(t *testing.T) {
	now := time.Date(2026, 3, 1, 14, 30, 0, 0, time.FixedZone("JST", 9*3600))
	for _, tt := range []struct{ start, text, want string }{
		{"", "2h", "03-01 12:30:00"},
		{"", "2 days ago", "02-27 14:30:00"},
		{"", "now", "03-01 14:30:00"},
		{"", "2:00", "03-01 02:00:00"},
		{"", "2 pm", "03-01 14:00:00"},
		{"", "15:00", "02-28 15:00:00"},
		{"", "noon", "03-01 12:00:00"},
		{"noon", "midnight", "03-02 00:00:00"},
		{"", "2pm yesterday", "02-28 14:00:00"},
		{"", "yesterday at 2pm", "02-28 14:00:00"},
		{"", "Dec 30 14:00", "12-30 14:00:00"},
		{"", "today", "03-01 00:00:00"},
		{"", "yesterday 9:15am", "02-28 09:15:00"},
		{"", "2026/1/2", "01-02 00:00:00"},
		{"", "2026-01-02 03:04:05", "01-02 03:04:05"},
		{"", "2026-01-02T03:04:05.678Z", "01-02 12:04:05"},
		{"", "2026-01-02 03:04:05 +0100", "01-02 11:04:05"},
		{"", "23:00 UTC", "03-01 08:00:00"},
		{"", "9:00 -05:00", "02-28 23:00:00"},
		{"", "9:00-0500", "02-28 23:00:00"},
		{"", "2026-01-02T03:04-05:00", "01-02 17:04:00"},
		{"", "2026-01-02 03:04:05-05:00", "01-02 17:04:05"},
		{"", "30 Dec 14:00:05 GMT+9", "12-30 14:00:05"},
		{"", "2 Jan 14:00:05 GMT-3:30", "01-03 02:30:05"},
		{"", "12月30日 14:00:05 JST", "12-30 14:00:05"},
		{"14:00", "15:00", "03-01 15:00:00"},
		{"2026-01-02 23:00", "1am", "01-03 01:00:00"},
	} {
		start, _ := parseRangeTime(tt.start, now, time.Time{})
		at, err := parseRangeTime(tt.text, now, start)
		if got := at.In(now.Location()).Format("01-02 15:04:05"); err != nil || got != tt.want || at.Sub(now).Abs() > 90*24*time.Hour {
			t.Errorf("%+v: got %s, %v", tt, got, err)
		}
	}
	for _, text := range []string{"", "2", "-2h", "1M", "25:00", "2026-02-30", "01/02/2026", "14:00 CST"} {
		if at, err := parseRangeTime(text, now, time.Time{}); err == nil {
			t.Errorf("%q reads as %s", text, at)
		}
	}
}

func TestParseRangeTimeWhenClocksChange(t *testing.T) {
	for _, tt := range []struct {
		zone, text string
		ok         bool
	}{
		{"Europe/Berlin", "2025-10-26 1:59", true},
		{"Europe/Berlin", "2025-10-26 2:00", false},
		{"Europe/Berlin", "2025-10-26 2:00 +02:00", true},
		{"Europe/Berlin", "2025-10-26 3:00", true},
		{"Europe/Berlin", "2025-03-30 2:30", false},
		{"America/New_York", "2025-11-02 1:30", false},
		{"America/New_York", "2025-03-09 2:30", false},
		{"America/New_York", "2025-03-09 3:00", true},
	} {
		zone, err := time.LoadLocation(tt.zone)
		if err != nil {
			t.Fatal(err)
		}
		if at, err := parseRangeTime(tt.text, time.Now().In(zone), time.Time{}); (err == nil) != tt.ok {
			t.Errorf("%+v: got %s, %v", tt, at, err)
		}
	}
}

func TestRangeIsNotReadAsATimeZone(t *testing.T) {
	for _, text := range []string{
		"14:00-15:00", "9:00-10:00", "9:00 - 10:00", "23:00-01:00", "9am-11", "yesterday 9:00-10:00", "2026-01-02 09:00-10:00",
		"14:00 -15:00", "14:00:00-15:00", "2pm-3pm", "2026-01-02 22:00-15:00", "2026-01-02 14:00 - 05:00",
	} {
		if at, err := parseRangeTime(text, time.Now().UTC(), time.Time{}); err == nil || !strings.Contains(err.Error(), "ambiguous") {
			t.Errorf("%q: got %s, %v, want it refused as ambiguous", text, at, err)
		}
	}
}

func TestTimeZoneIsNotReadAsARange(t *testing.T) {
	now := time.Date(2026, 1, 2, 23, 0, 0, 0, time.FixedZone("EST", -5*3600))
	for text, want := range map[string]string{
		"2026-01-02T03:00-08:00": "11:00", // date -Iminutes
		"2026-01-02 14:00-08:00": "22:00",
		"2026-01-02 03:00-05:00": "08:00",
		"14:00-05:00":            "19:00",
	} {
		at, err := parseRangeTime(text, now, time.Time{})
		if err != nil || at.UTC().Format("15:04") != want {
			t.Errorf("%q: got %s, %v, want %s UTC", text, at, err, want)
		}
	}
}
