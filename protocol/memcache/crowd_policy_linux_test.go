//go:build !portable

package memcache

import (
	"math/rand/v2"
	"testing"
	"time"
)

func TestCrowdPolicyFindsTheFasterArrangement(t *testing.T) {
	var p crowdPolicy
	var now time.Duration
	random := rand.New(rand.NewPCG(1, 2))
	for _, phase := range []struct { // each begins in the state that the last one left
		name             string
		group            int
		suits            bool
		gathered, spread time.Duration // µs per commit
		want             arrangement
	}{
		{"cores are scarce", 64, true, 1000, 1300, producersInCrowd},
		{"both keep up", 64, true, 1000, 1000, producersInCrowd},
		{"one thread is the limit", 64, true, 1000, 800, producersSpread},
		{"cores are scarce again", 64, true, 1000, 1300, producersInCrowd},
		{"a slow disk", 64, false, 5000, 5000, ordinaryLoad},
		{"full groups", maxCrowdSize, true, 1000, 1300, producersSpread},
		{"few producers", 4, false, 1000, 1000, ordinaryLoad},
		{"both keep up after that pause", 64, true, 1000, 1000, producersInCrowd},
	} {
		spent := make(map[arrangement]time.Duration)
		for began := now; now-began < time.Minute; {
			a, took := p.recordCommit(phase.group, phase.suits, now), phase.spread*time.Microsecond
			if a == producersInCrowd {
				took = phase.gathered * time.Microsecond
			}
			took += time.Duration(random.Int64N(int64(took / 2)))
			if now += took; now-began > 10*time.Second {
				spent[a] += took
			}
		}
		if spent[phase.want] < 48*time.Second {
			t.Errorf("%s: the last 50 s were spent as %v, want nearly all in arrangement %d", phase.name, spent, phase.want)
		}
	}
}
