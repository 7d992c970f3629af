package main

import (
	"reflect"
	"testing"
	"time"
)

func TestJudge(t *testing.T) {
	at := time.UnixMilli
	kills := []kill{{at(5000), at(5010)}, {at(9000), at(9010)}}
	ages := func(ms time.Duration) []duration { return []duration{duration(ms * time.Millisecond)} }
	for _, tt := range []struct {
		name   string
		stored bool
		runs   []int64
		want   deployOutcome
	}{
		{"run once", true, []int64{100}, deployOutcome{jobs: 1}},
		{"lost", true, nil, deployOutcome{jobs: 1, lost: 1}},
		{"never acknowledged", false, nil, deployOutcome{}},
		{"repeated without a kill", true, []int64{100, 200}, deployOutcome{jobs: 1, repeats: 1, unexplained: 1}},
		{"young lease", true, []int64{4800, 5500}, deployOutcome{jobs: 1, repeats: 1, ages: ages(200)}},
		{"reply read after the kill", true, []int64{5020, 5500}, deployOutcome{jobs: 1, repeats: 1, ages: ages(0)}},
		{"old lease", true, []int64{3000, 5500}, deployOutcome{jobs: 1, repeats: 1, unexplained: 1, ages: ages(2000)}},
		{"lost to the second kill", true, []int64{4800, 9500}, deployOutcome{jobs: 1, repeats: 1, unexplained: 1, ages: ages(4200)}},
	} {
		job := fleetJob{stored: tt.stored}
		for _, ms := range tt.runs {
			job.runs = append(job.runs, jobRun{at(ms - 50), at(ms)})
			job.sent = job.runs[0].receivedAt
		}
		if got := countOutcomes([]fleetJob{job}, kills); !reflect.DeepEqual(got, tt.want) {
			t.Errorf("%s: got %+v, want %+v", tt.name, got, tt.want)
		}
	}
}
