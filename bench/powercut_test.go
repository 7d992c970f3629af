package main

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"qserver/bench/tally"
)

func mustParseServer(t *testing.T, word string) target {
	t.Helper()
	server, err := parseServer(word)
	if err != nil {
		t.Fatal(err)
	}
	return server
}

func TestCutCases(t *testing.T) {
	for _, tt := range []struct{ servers, parts, want string }{
		{"redis/always", "load backup", "[redis/always, load qserver/never, load]"},
		{"qserver/never 3xqserver/enqueue qserver/always qserver/enqueue", "load backup",
			"[qserver/never, load 3xqserver/enqueue, load qserver/always, load qserver/always, backup qserver/enqueue, load]"},
		{"qserver/enqueue qserver/never", "migration", "[qserver/enqueue, migration qserver/never, load]"},
		{"redis/always", "backup", "[]"},
	} {
		var servers []target
		for word := range strings.FieldsSeq(tt.servers) {
			servers = append(servers, mustParseServer(t, word))
		}
		rows, err := cutCases(servers, strings.Fields(tt.parts))
		if got := fmt.Sprint(rows); got != tt.want || (err != nil) != (len(rows) == 0) {
			t.Errorf("%s with %s: got %s, %v; want %s", tt.servers, tt.parts, got, err, tt.want)
		}
	}
}

func TestCutVerdict(t *testing.T) {
	lost, failed := tally.Counts{Lost: 1}, []error{errors.New("does not start")}
	for _, tt := range []struct {
		server string
		row    cutCase
		want   string // in the error
	}{
		{"qserver/enqueue", cutCase{workload: "load"}, ""},
		{"qserver/enqueue", cutCase{workload: "load", Counts: lost}, "1 acknowledged messages are lost"},
		{"3xqserver/always", cutCase{workload: "load", Counts: lost}, "1 acknowledged messages are lost"},
		{"qserver/enqueue", cutCase{workload: "load", failures: failed}, "does not start"},
		{"qserver/enqueue", cutCase{workload: "checkpoint"}, "no cut fell inside"},
		{"qserver/enqueue", cutCase{workload: "checkpoint", cutsDuringActivity: 1}, ""},
		{"qserver/enqueue", cutCase{workload: "load", groupCounts: groupCounts{misordered: 1}}, "1 deliveries are out of order"},
		{"qserver/enqueue", cutCase{workload: "load", groupCounts: groupCounts{wrongKeys: 1}}, "1 job keys are wrong"},
		{"qserver/enqueue", cutCase{workload: "load", Acknowledged: 1}, "no job keys"},
		{"qserver/never", cutCase{workload: "load", Counts: lost, groupCounts: groupCounts{wrongKeys: 1}}, ""},
		{"qserver/interval=1s", cutCase{workload: "load", Counts: lost}, ""},
		{"qserver/never", cutCase{workload: "load", Counts: lost}, ""},
		{"qserver/never", cutCase{workload: "load"}, "the control lost nothing"},
		{"qserver/never", cutCase{workload: "load", Lost: 1, Corrupt: 1}, "1 delivered ones are corrupt"},
		{"redis/always", cutCase{workload: "load", Counts: lost, failures: failed}, ""},
	} {
		tt.row.target = mustParseServer(t, tt.server)
		if err := tt.row.verdict(); (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%v: got %v, want %q", &tt.row, err, tt.want)
		}
	}
}
