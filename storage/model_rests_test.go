package storage_test

import (
	"maps"
	"time"

	"qserver/storage"
)

// modelRest is the rest after a group's latest delivery.
type modelRest struct {
	since  time.Time
	unsure bool // a restart or purge may have ended it
}

// resting reports whether group_rate may hold a group back now, and whether it certainly does.
func (g *modelGroups) resting(name string) (maybe, surely bool) {
	rest, ok := g.rests[name]
	maybe = ok && time.Since(rest.since) < g.restLength
	return maybe, maybe && !rest.unsure
}

// mayLoseRests allows each group to start one job early.
func (g *modelGroups) mayLoseRests() {
	for name, rest := range g.rests {
		g.rests[name] = modelRest{since: rest.since, unsure: true}
	}
}

// changeGroupRate first ends the rests that are over, because a lower rate would lengthen any that the store has kept.
func (r *modelRun) changeGroupRate(op modelOp) error {
	g := r.m.groups[op.Queue]
	storage.EndRests(r.s)
	maps.DeleteFunc(g.rests, func(_ string, rest modelRest) bool { return time.Since(rest.since) >= g.restLength })

	g.restLength = []time.Duration{0, 0, 100, 200, 200, 2000}[op.N] * time.Millisecond
	return setGroupRate(r.s, op.Queue, []string{"", "none", "10", "5", "5", "0.5"}[op.N])
}
