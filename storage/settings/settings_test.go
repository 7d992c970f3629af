package settings

import (
	"bytes"
	"strings"
	"testing"
	"time"
)

func TestValuesParse(t *testing.T) {
	for _, tt := range []struct{ name, text, want, err string }{
		{"lease", "90s", "1m30s", ""},
		{"ttl", "7d", "168h", ""},
		{"ttl", "None", "none", ""},
		{"max_items", "100_000", "100000", ""},
		{"max_bytes", "1.5GiB", "1536MiB", ""},
		{"rate", "50/s", "50", ""},
		{"backoff", "Double: 30min .. 1d", "double:30m..24h", ""},
		{"lease", "none", "none", ""},
		{"lease", "30", "", "lease=30: the unit is missing: 30s or 30ms"},
		{"lease", "soon", "", "lease=soon: expected a duration such as 250ms, 30s or 1h30m, or none"},
		{"wait", "0s", "none", ""},
		{"wait", "25h", "", "wait=25h: expected a duration from 1ms to 24h, or none"},
		{"delay", "1h", "1h", ""},
		{"delay", "1h0m5s", "1h0m5s", ""},
		{"delay", "-1s", "", "delay=-1s: expected a duration from 1ms to 87600h, or none"},
		{"ttl", "100us", "", "ttl=100us: expected a duration from 1ms to 87600h, or none"},
		{"dedup_window", "1.0005s", "1s", ""},
		{"dead_ttl", "720h", "720h", ""},
		{"priority", "0", "0", ""},
		{"priority", "none", "", "priority=none: expected a number from 0 to 4294967295"},
		{"max_deliveries", "3", "3", ""},
		{"max_deliveries", "none", "none", ""},
		{"max_deliveries", "0", "", "max_deliveries=0: expected a number from 1 to 4294967295, or none"},
		{"max_items", "100000", "100000", ""},
		{"max_items", "1k", "", "max_items=1k: expected a number from 1 to 9223372036854775807, or none"},
		{"max_bytes", "64MiB", "64MiB", ""},
		{"max_bytes", "1000", "1000", ""},
		{"max_bytes", "0", "", "max_bytes=0: expected a size over 0, or none"},
		{"max_reserved", "4294967296", "", "max_reserved=4294967296: expected a number from 1 to 4294967295, or none"},
		{"rate", "0.5", "0.5", ""},
		{"rate", "NaN", "", "rate=NaN: expected deliveries per second, such as 100 or 0.5, or none; " +
			"the range is 0.000001 to 1000000"},
		{"backoff", "none", "none", ""},
		{"backoff", "fixed:10s", "fixed:10s", ""},
		{"backoff", "double:10s..1h", "double:10s..1h", ""},
		{"backoff", "double:1h..10s", "", "backoff=double:1h..10s: expected the shorter delay first: double:10s..1h"},
		{"backoff", "double:10s", "", "backoff=double:10s: expected none, fixed:10s, double:10s..1h or sidekiq"},
		{"backoff", "fixed:", "", "backoff=fixed:: expected none, fixed:10s, double:10s..1h or sidekiq"},
		{"backoff", "sidekiq", "sidekiq", ""},
		{"", "1", "", `there is no setting ""; the settings are ` + strings.Join(Names(), ", ")},
		{"pause", "1", "", `there is no setting "pause"; the settings are ` + strings.Join(Names(), ", ")},
	} {
		var v Values
		err := v.Parse(tt.name, tt.text)
		if got := v.Text(tt.name); got != tt.want || errText(err) != tt.err {
			t.Errorf("%s=%s is %q, %q; want %q, %q", tt.name, tt.text, got, errText(err), tt.want, tt.err)
		}
		if err != nil && v != (Values{}) {
			t.Errorf("%s=%s changed the values: %+v", tt.name, tt.text, v)
		}
		again := v
		if err := again.Parse(tt.name, v.Text(tt.name)); tt.err == "" && (err != nil || again != v) {
			t.Errorf("%s: %q reads back as %+v, %v; want %+v", tt.name, v.Text(tt.name), again, err, v)
		}
	}
}

func TestValuesParseUnsets(t *testing.T) {
	var v Values
	for _, text := range []string{"5", ""} {
		if err := v.Parse("max_deliveries", text); err != nil {
			t.Fatal(err)
		}
	}
	if v != (Values{}) {
		t.Errorf("%+v is left of a setting that was unset", v)
	}
}

func TestValuesOver(t *testing.T) {
	queue := values(t, "max_deliveries=none", "lease=30s")
	pattern := values(t, "max_deliveries=3", "backoff=sidekiq", "rate=2")
	got, want := queue.Over(&pattern), values(t, "max_deliveries=none", "lease=30s", "backoff=sidekiq", "rate=2")
	if got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestAppendDecode(t *testing.T) {
	v := values(t, "lease=30s", "wait=none", "delay=1s", "ttl=24h", "priority=0", "max_items=100000", "max_bytes=1GiB", "max_deliveries=3",
		"dedup_window=1h", "dead_ttl=720h", "max_reserved=8", "rate=0.1", "backoff=double:10s..1h", "group_rate=5")
	v.Has |= HasPause
	v.Pause = Pause{Enqueue: true, Reason: "deploy", By: "ann", Since: 1700000000000, Until: 1700000060000}
	b := Append(nil, &v)
	if got, err := Decode(b); err != nil || got != v {
		t.Errorf("got %+v, %v; want %+v", got, err, v)
	}
	for n := 1; n < len(b); n++ { // cut anywhere, it is fewer values or an error
		if got, err := Decode(b[:n]); err == nil && !bytes.Equal(Append(nil, &got), b[:n]) {
			t.Errorf("the first %d of %d bytes read as %+v", n, len(b), got)
		}
	}
	if b := Append(nil, &Values{}); len(b) != 0 {
		t.Errorf("no values are %x; want no bytes", b)
	}
	for name, b := range map[string]string{"unknown tag": "\x1f\x00", "tags out of order": "\x02\x01\x01\x01", "a tag twice": "\x01\x01\x01\x01",
		"backoff from 0": "\x20\x03\x02\x00\x05", "number over 32 bits": "\x05\xff\xff\xff\xff\x1f"} {
		if v, err := Decode([]byte(b)); err == nil {
			t.Errorf("%s: read as %+v; want an error", name, v)
		}
	}
}

func TestStoredBackoffsKeepTheirMeaning(t *testing.T) {
	for stored, text := range map[string]string{
		"\x20\x03\x00\x00\x00": "none",
		"\x20\x03\x01\x0a\x00": "fixed:10ms",
		"\x20\x03\x02\x0a\x14": "double:10ms..20ms",
		"\x20\x03\x03\x00\x00": "sidekiq",
	} {
		want := values(t, "backoff="+text)
		if got, err := Decode([]byte(stored)); err != nil || got != want {
			t.Errorf("%x: got %+v, %v; want %s", stored, got.Backoff, err, text)
		}
	}
}

func TestBackoffDelay(t *testing.T) {
	for _, tt := range []struct {
		text   string
		tries  uint32
		random float64
		want   time.Duration
	}{
		{"none", 5, 1, 0},
		{"fixed:10s", 1, 1, 10 * time.Second},
		{"fixed:10s", 9, 1, 10 * time.Second},
		{"double:10s..1m", 0, 0, 10 * time.Second},
		{"double:10s..1m", 1, 0, 10 * time.Second},
		{"double:10s..1m", 2, 0, 20 * time.Second},
		{"double:10s..1m", 3, 0, 40 * time.Second},
		{"double:10s..1m", 4, 0, time.Minute},
		{"double:1ms..87600h", 1<<32 - 1, 0, maxDuration},
		{"sidekiq", 0, 0, 15 * time.Second},
		{"sidekiq", 1, 0, 15 * time.Second},
		{"sidekiq", 1, 1, 25 * time.Second},
		{"sidekiq", 3, 0.5, (16 + 15 + 15) * time.Second},
		{"sidekiq", 1<<32 - 1, 1, maxDuration},
	} {
		v := values(t, "backoff="+tt.text)
		if got := v.Backoff.Delay(tt.tries, tt.random); got != tt.want {
			t.Errorf("%s after %d tries, random %v: %v, want %v", tt.text, tt.tries, tt.random, got, tt.want)
		}
	}
}

func TestScope(t *testing.T) {
	for text, want := range map[string]Scope{"mail": {"mail", false}, "mail.*": {"mail.", true}, "*": {"", true}} {
		if got := ParseScope(text); got != want || got.String() != text {
			t.Errorf("%q is %+v, written %q; want %+v", text, got, got.String(), want)
		}
	}
}

// FuzzDecode checks that no bytes panic and that what is read is written and read back the same.
func FuzzDecode(f *testing.F) {
	v := values(f, "lease=30s", "max_bytes=1GiB", "rate=0.1", "backoff=double:10s..1h")
	v.Has |= HasPause
	v.Pause.Reason = "deploy"
	f.Add(Append(nil, &v))
	f.Fuzz(func(t *testing.T, b []byte) {
		v, err := Decode(b)
		if err != nil {
			return
		}
		if back, err := Decode(Append(nil, &v)); err != nil || back != v {
			t.Fatalf("%+v reads back as %+v, %v", v, back, err)
		}
	})
}

func values(t testing.TB, texts ...string) Values {
	t.Helper()
	var v Values
	for _, text := range texts {
		name, value, _ := strings.Cut(text, "=")
		if err := v.Parse(name, value); err != nil {
			t.Fatal(err)
		}
	}
	return v
}

func errText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}
