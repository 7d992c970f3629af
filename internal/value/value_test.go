package value

import (
	"flag"
	"log/slog"
	"math"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
)

// check parses each text of good and of bad, which maps texts to a part of their error.
func check[T comparable](t *testing.T, parse func(string) (T, error), good map[string]T, bad map[string]string) {
	t.Helper()
	for text, want := range good {
		if got, err := parse(text); got != want || err != nil {
			t.Errorf("%q = %v, %v; want %v", text, got, err, want)
		}
	}
	for text, want := range bad {
		if got, err := parse(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q = %v, %v; want an error with %q", text, got, err, want)
		}
	}
}

func TestParseDuration(t *testing.T) {
	const h, m, want = time.Hour, time.Minute, "expected a duration"
	check(t, ParseDuration, map[string]time.Duration{
		"0": 0, "7d": 168 * h, "1 h": h, "30min": 30 * m, "1H": h, "1H30M": 90 * m, " 1 hour 30 Minutes\r\n": 90 * m, "1.5d": 36 * h, ".5d": 12 * h,
		"2w": 336 * h, "1d12h": 36 * h, "-1d": -24 * h, "+1d": 24 * h, "60_000ms": m, "010d": 240 * h, "1\u00a0h": h,
	}, map[string]string{
		"": want, "-": want, "h": want, ".d": want, "1h30": want, "1 2h": want, "1y": want, "1 month": want, "1,5h": want, "1..5d": want,
		"1d-1h": want, "1_h": want, "1e9d": want, "NaN": want, strings.Repeat("1d", 9): want, strings.Repeat("9", 99) + "d": want,
		"30": "the unit is missing: 30s or 30ms", "1M": "ambiguous", "1M15d": "ambiguous", "106752d": "too large", "106751d 1w": "too large",
	})
}

func TestDurationRoundTrip(t *testing.T) {
	r := testmode.Rand(t)
	spelled := strings.NewReplacer("ms", " MSEC", "ns", " ns", "µs", " us", "h", " Hours ", "m", " min ", "s", " S")
	for range 2000 {
		d := time.Duration(r.Int64() >> r.IntN(63)).Truncate([]time.Duration{1, time.Second, time.Minute, time.Hour}[r.IntN(4)])
		check(t, ParseDuration, map[string]time.Duration{d.String(): d, FormatDuration(d): d, spelled.Replace(d.String()): d}, nil)
		check(t, time.ParseDuration, map[string]time.Duration{FormatDuration(d): d}, nil)
	}
}

func TestParseCount(t *testing.T) {
	const want = "expected a number from 0 to 4294967295"
	check(t, func(s string) (uint32, error) { return ParseCount[uint32](s, 0, math.MaxUint32) },
		map[string]uint32{"100_000": 100000, " 5 ": 5, "+5": 5, "-0": 0, "010": 10, "4294967295": math.MaxUint32},
		map[string]string{"": want, "-1": want, "4294967296": want, "1k": want, "1,000": want, "1.000": want, "_1": want, "1__0": want, "0x10": want})
}

func TestParseRate(t *testing.T) {
	const want = "expected a rate"
	check(t, ParseRate,
		map[string]float64{"50": 50, "0.5": 0.5, "1e3": 1000, "50/s": 50, "300 / Min": 5, "7_200/h": 2, "1/10s": 0.1},
		map[string]string{"": want, "NaN": want, "Inf": want, "-1": want, "5/": want, "/s": want, "5/0s": want, "-5/-1s": want, "5/2": want, "5/M": want})
}

func TestKeywords(t *testing.T) {
	check(t, ParseBool, map[string]bool{"ON": true, "True": true, "yes": true, "T": true, "1": true, "Off": false, "FALSE": false, "no": false, "f": false, "0": false},
		map[string]string{"": "on or off", "2": "on or off"})
	check(t, ParseLevel, map[string]slog.Level{"INFO": slog.LevelInfo, "Warning": slog.LevelWarn, "None": LevelOff}, map[string]string{"loud": "expected debug"})
}

func TestFlags(t *testing.T) {
	type values struct {
		ttl, wait time.Duration
		size      int64
		count     int
		rate      float64
		on        bool
	}
	got := values{wait: time.Second}
	flags := flag.NewFlagSet("", flag.ContinueOnError)
	flags.Var(Duration(&got.ttl, time.Second, 48*time.Hour), "ttl", "")
	flags.Var(Duration(&got.wait, 0, time.Hour), "wait", "")
	flags.Var(Size(&got.size, 1, 2<<30), "size", "")
	flags.Func("count", "", Count(&got.count, 1, 1000))
	flags.Var(Rate(&got.rate), "rate", "")
	flags.BoolFunc("on", "", Bool(&got.on))
	if err := flags.Parse(strings.Fields("-ttl 1d -wait None -size 1.5GiB -count 1_000 -rate 50/s -on")); err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{"ttl": "none", "wait": "1d", "size": "3G", "count": "0", "rate": "fast", "on": "maybe"} {
		if flags.Set(name, text) == nil {
			t.Errorf("-%s %s is accepted", name, text)
		}
	}
	if want := (values{24 * time.Hour, 0, 3 << 29, 1000, 50, true}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
