package main

import (
	"fmt"
	"testing"
	"time"
)

func TestFlowCPUTable(t *testing.T) {
	turn := func(cpu time.Duration, messages int64) *openLoop {
		o := &openLoop{cpuTime: cpu}
		o.through.Store(messages)
		return o
	}
	e := &env{turns: 2}
	all := []target{{name: "qserver/enqueue"}, {name: "redis/always"}, {name: "started elsewhere"}}
	loops := []map[string][]*openLoop{
		{"450": {turn(30*time.Millisecond, 100), turn(100*time.Millisecond, 200)}},
		{"450": {turn(20*time.Millisecond, 100), turn(20*time.Millisecond, 100)}},
		{"450": {turn(0, 100), turn(0, 100)}},
	}
	(&flowRun{rates: []string{"450"}}).cpu(e, "", e.compare(all, ""), loops)
	want := "[[450 qserver/enqueue 400 µs (300 µs..500 µs) redis/always 2.00 (1.50..2.50)] [450 redis/always 200 µs (200 µs..200 µs) <nil> <nil>]]"
	if got := fmt.Sprint(e.Tables[len(e.Tables)-1].Rows); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}
