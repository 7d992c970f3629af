package config

import (
	"testing"
	"time"

	"qserver/internal/value"
)

func TestRoundSize(t *testing.T) {
	for _, tt := range []struct {
		n    int64
		want string
	}{
		{0, "0 B"},
		{1, "1 B"},
		{1023, "1023 B"},
		{kib, "1.0 KiB"},
		{64 * mib, "64.0 MiB"},
		{gib + mib, "1.0 GiB"},
		{3 * tib, "3.0 TiB"},
		{mib + 1, "1.0 MiB"},
	} {
		if got := value.RoundSize(tt.n); got != tt.want {
			t.Errorf("RoundSize(%d) = %q, want %q", tt.n, got, tt.want)
		}
	}
}

func TestDuration(t *testing.T) {
	for _, tt := range []struct {
		text string
		want time.Duration
		err  string
	}{
		{"0", 0, ""},
		{"0s", 0, ""},
		{"250ms", 250 * time.Millisecond, ""},
		{"1m30s", 90 * time.Second, ""},
		{"10", 0, "the unit is missing: 10s or 10ms"},
		{"1h1s", 0, "expected 0s to 1h0m0s"},
		{"-1s", 0, "expected 0s to 1h0m0s"},
		{"soon", 0, "expected a duration such as 250ms, 5s or 1m30s"},
	} {
		var got time.Duration
		err := value.Duration(&got, 0, time.Hour)(tt.text)
		if got != tt.want || errText(err) != tt.err {
			t.Errorf("duration %q = %v, %q; want %v, %q", tt.text, got, errText(err), tt.want, tt.err)
		}
	}
}

func errText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}
