package main

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestFlowCPUTable(t *testing.T) {
	turn := func(cpu time.Duration, messages int64) *openLoop {
		o := &openLoop{cpuTime: cpu}
		o.completed.Store(messages)
		return o
	}
	e := &env{rounds: 2}
	all := []target{{name: "qserver/enqueue"}, {name: "redis/always"}, {name: "started elsewhere"}}
	loops := []runsByRate{
		{"450": {turn(30*time.Millisecond, 100), turn(100*time.Millisecond, 200)}},
		{"450": {turn(20*time.Millisecond, 100), turn(20*time.Millisecond, 100)}},
		{"450": {turn(0, 100), turn(0, 100)}},
	}
	(&flowRun{rateSpecs: []string{"450"}}).addCPUTable(e, "", e.newComparison(all, ""), loops)
	want := "[[450 qserver/enqueue 400 µs (300 µs..500 µs) redis/always 2.00 (1.50..2.50)] [450 redis/always 200 µs (200 µs..200 µs) <nil> <nil>]]"
	if got := fmt.Sprint(e.Tables[len(e.Tables)-1].Rows); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

func TestFlowTailTable(t *testing.T) {
	round := func(latency time.Duration) *openLoop {
		o := &openLoop{startLatency: newLatencies(), setLatency: newLatencies()}
		o.startLatency.add(latency * time.Millisecond)
		return o
	}
	e := &env{}
	all := []target{{name: "q", isQserver: true}, {name: beforePrefix + "q", isQserver: true}}
	loops := []runsByRate{{"450": {round(1), round(1), round(6)}}, {"450": {round(2), round(2), round(2)}}}
	(&flowRun{rateSpecs: []string{"450"}}).addP99Table(e, "", e.pairUp(all), loops)
	want := "[450 end to end q 1.00 ms (1.00 ms..6.00 ms) before: q 0.50 (0.50..3.00)]"
	if got := fmt.Sprint(e.Tables[0].Rows[0]); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

func TestFlowWithoutHighestRate(t *testing.T) {
	t.Parallel()
	got, err := bench(t, "flow", nil, append(short["flow"], "-highest=false", "-rates", "800", "-many", "0")...)
	if err != nil || strings.Contains(got, "operations per second") || !strings.Contains(got, "p99 by round") {
		t.Errorf("got %v and\n%s\nwant only latencies", err, got)
	}
}
