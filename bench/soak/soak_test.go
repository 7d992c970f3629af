package soak

import (
	"strings"
	"testing"

	"qserver/bench/tally"
)

func TestTrend(t *testing.T) {
	for name, tt := range map[string]struct {
		sample       func(i int64) int64
		cyclic, flat bool
	}{
		"constant":     {sample: func(int64) int64 { return 100 }, flat: true},
		"warm-up":      {sample: func(i int64) int64 { return 10 * min(i, 30) }, flat: true},
		"noise":        {sample: func(i int64) int64 { return 100 + 10*(i%7) }, flat: true},
		"a late spike": {sample: func(i int64) int64 { return 100 + 1000*(i/88) }, flat: true},
		"leak":         {sample: func(i int64) int64 { return 100 + i }},
		"noisy leak":   {sample: func(i int64) int64 { return 100 + 10*(i%7) + i }},
		"slow cycle":   {sample: func(i int64) int64 { return 20 + 100*(i/20%2) + 100*(i/80) }, cyclic: true, flat: true},
		"cyclic leak":  {sample: func(i int64) int64 { return 10*(i%7) + 10*i }, cyclic: true},
	} {
		var samples []int64
		for i := range int64(90) {
			samples = append(samples, tt.sample(i))
		}
		if trend := TrendOf(samples, 4, tt.cyclic); trend.Flat() != tt.flat {
			t.Errorf("%s: %v is flat: %v, want %v", name, trend, !tt.flat, tt.flat)
		}
	}
}

func TestVerdict(t *testing.T) {
	for _, tt := range []struct {
		counts   tally.Counts
		restarts bool
		unused   Feature
		want     string
	}{
		{counts: tally.Counts{Acknowledged: 9}},
		{counts: tally.Counts{Repeated: 1}, restarts: true},
		{counts: tally.Counts{Repeated: 1}, want: "1 jobs ran twice"},
		{counts: tally.Counts{Lost: 1}, restarts: true, want: "1 jobs are lost"},
		{counts: tally.Counts{Corrupt: 1}, restarts: true, want: "1 corrupt"},
		{unused: Backups, want: "no verified backups"},
	} {
		o := Outcome{Counts: tt.counts, Used: make(map[Feature]int)}
		for _, feature := range Features {
			o.Used[feature] = 1
		}
		delete(o.Used, tt.unused)
		if err := o.verdict(tt.restarts); (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%+v: got %v", tt, err)
		}
	}
}
