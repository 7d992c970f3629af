package cron

import (
	"archive/zip"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
)

// TestEveryZoneUntil2100 uses both sources of time zones. Go extrapolates a zone's rules after its last listed transition: that is usually
// 2037 in the system's files, and in the past in the archive that package time/tzdata embeds.
func TestEveryZoneUntil2100(t *testing.T) {
	root, err := exec.Command("go", "env", "GOROOT").Output()
	if err != nil {
		t.Fatal(err)
	}
	archive, err := zip.OpenReader(filepath.Join(strings.TrimSpace(string(root)), "lib/time/zoneinfo.zip"))
	if err != nil {
		t.Skip("this Go installation has no time zone archive: ", err)
	}
	defer archive.Close()
	for name, source := range map[string]fs.FS{"embedded": archive, "system": os.DirFS("/usr/share/zoneinfo")} {
		t.Run(name, func(t *testing.T) {
			r := testmode.Rand(t)
			seen := make(map[string]bool)
			for _, f := range archive.File {
				data, err := fs.ReadFile(source, f.Name)
				if os.IsNotExist(err) || seen[string(data)] { // many names are aliases
					continue
				}
				seen[string(data)] = true
				zone, err := time.LoadLocationFromTZData(f.Name, data)
				if err != nil {
					t.Fatal(f.Name, err)
				}
				checkZone(t, zone, r)
			}
			if len(seen) == 0 {
				t.Skip("no time zones are installed: install tzdata")
			}
		})
	}
}

// checkZone checks every turn of the year, and the first transition after some random days.
func checkZone(t *testing.T, zone *time.Location, r *rand.Rand) {
	in := func(line string) Spec {
		s, err := Parse(line)
		if err != nil {
			t.Fatal(err)
		}
		s.zone = zone
		return s
	}
	check := func(s Spec, after, want time.Time) {
		if got := s.Next(after); !got.Equal(want) {
			t.Fatalf("%s in %s after %s: got %s, want %s", s.stored, zone, after, got, want)
		}
	}
	// scan finds a time without ZoneBounds. All UTC offsets are multiples of 15 minutes.
	scan := func(at time.Time, found func(time.Time) bool) time.Time {
		for {
			if at = at.Truncate(15 * time.Minute).Add(15 * time.Minute).In(zone); found(at) {
				return at
			}
		}
	}
	fullHour := func(at time.Time) bool { return at.Minute() == 0 }
	yearly, daily, hourly := in("@yearly"), in("30 2 * * *"), in("@hourly")
	for year := 2026; year <= 2100; year++ {
		eve, lastUTCDay := time.Date(year, 12, 31, 23, 0, 0, 0, zone), time.Date(year, 12, 31, r.IntN(24), 59, 0, 0, time.UTC)
		check(yearly, eve, time.Date(year+1, 1, 1, 0, 0, 0, 0, zone))
		check(daily, eve, time.Date(year+1, 1, 1, 2, 30, 0, 0, zone))
		check(hourly, lastUTCDay, scan(lastUTCDay, fullHour))
	}
	for range 10 {
		_, change := time.Date(2026+r.IntN(75), 1, r.IntN(300), 0, 0, 0, 0, zone).ZoneBounds()
		if change.IsZero() {
			continue
		}
		before := change.Add(-time.Minute)
		check(hourly, before, scan(before, fullHour))
		noon := time.Date(change.Year(), change.Month(), change.Day()-1, 12, 0, 0, 0, zone)
		due := scan(noon, func(at time.Time) bool { return at.Day() != noon.Day() && at.Hour()*60+at.Minute() >= 150 })
		check(daily, noon, due)
		if next := daily.Next(due); next.Day() == due.Day() {
			t.Fatalf("a daily job in %s runs at %s and at %s", zone, due, next)
		}
	}
}
