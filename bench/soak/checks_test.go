package soak

import (
	"bytes"
	"errors"
	"io"
	"strings"
	"testing"
	"time"
)

func TestScriptIsJudgedUnlessInterrupted(t *testing.T) {
	const empty = "ME q " + noMessages
	for name, tt := range map[string]struct {
		responses          []string // then the connection closes
		restart, ok, wrong bool
	}{
		"right":    {responses: []string{"STORED", "7", "7", empty, "STORED"}, ok: true},
		"mismatch": {responses: []string{"STORED", "7", "77", "STORED"}, wrong: true},
		"leftover": {responses: []string{"STORED", "7", "7", "ME q ready=1", "STORED"}, wrong: true},
		"election": {responses: []string{"STORED", "END"}},
		"restart":  {responses: []string{"STORED", "END", "STORED"}, restart: true},
	} {
		var w Workload
		err := w.checkScript(func(string) (got string, err error) {
			if tt.restart {
				w.Disturb(func() error { return nil })
			}
			if len(tt.responses) == 0 {
				return "", io.EOF
			}
			got, tt.responses = tt.responses[0], tt.responses[1:]
			return got, nil
		}, []step{{"a", `(\d)`}, {"b", "$R"}}, "q", 0)
		if (err == nil) != tt.ok || errors.Is(err, errWrong) != tt.wrong {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

func TestGroupLimit(t *testing.T) {
	r := groupRound{kindByJob: map[int]int{1: 0, 2: 2, 3: 2, 4: 2}}
	held := []heldJob{{id: 0}, {id: 1}, {id: 2}, {id: 3}, {id: 4}}
	if err := errors.Join(r.checkLimits(held[:4], 0), r.checkLimits(held, lease)); err != nil {
		t.Error(err)
	}
	if err := r.checkLimits(held, 0); !errors.Is(err, errWrong) {
		t.Errorf("three jobs under a limit of two: got %v", err)
	}
}

func TestWrongOrderFailsDespiteRestarts(t *testing.T) {
	w := Workload{Restarts: true, featureUses: make(map[Feature]int)}
	var r groupRound
	for range 2 {
		n, _ := w.tally.Next()
		w.tally.Acknowledge(n)
		r.order.Assign(n, 0)
	}
	r.order.Deliver(1)
	r.tracef("an event")
	w.checkOrder(t.Context(), &r)
	if w.misordered != 1 || len(w.wrongResults) != 1 || !strings.Contains(w.wrongResults[0].Error(), "an event") {
		t.Errorf("got %d, %v", w.misordered, w.wrongResults)
	}
}

func TestLastingOutageFailsDespiteRestarts(t *testing.T) {
	for uses := range 2 {
		w := Workload{Restarts: true, featureUses: make(map[Feature]int)}
		w.outages = map[Feature]outage{Leases: {since: time.Now().Add(-2 * progressTimeout)}}
		w.record(t.Context(), Leases, uses, nil)
		for range outageErrors {
			w.record(t.Context(), Leases, 0, io.EOF)
		}
		if (w.err != nil) != (uses == 0) {
			t.Errorf("after %d uses: got %v", uses, w.err)
		}
	}
}

func TestJobKey(t *testing.T) {
	var k keyModel
	for i, tt := range []struct{ got, want error }{
		{k.applyResponse("replace", 1, "STORED", nil), errWrong},
		{k.applyResponse("add", 1, "STORED", nil), nil},
		{k.applyResponse("add", 2, "STORED", nil), errWrong},
		{k.applyResponse("delete", 2, "NOT_FOUND", nil), errWrong},
		{k.check(nil), errWrong},
		{k.applyResponse("delete", 2, "DELETED", nil), nil},
		{k.check([]int{1}), errWrong},
		{k.applyResponse("set", 3, "STORED", nil), nil},
		{k.applyResponse("set", 4, "", io.EOF), io.EOF},
		{k.check([]int{3, 4}), nil},
		{k.check(nil), errWrong},
	} {
		if !errors.Is(tt.got, tt.want) {
			t.Errorf("step %d: got %v, want %v", i, tt.got, tt.want)
		}
	}
}

func TestCorruptBacklogJob(t *testing.T) {
	var w Workload
	_, body := w.tally.Next()
	body = bytes.Repeat(body, bodyCopies)
	w.finishBacklogJob(body)
	body[len(body)-1]++
	w.finishBacklogJob(body)
	if c := w.tally.Counts(time.Time{}); c.Corrupt != 1 {
		t.Errorf("counts after one intact and one changed body: got %+v, want 1 corrupt", c)
	}
}

func TestRepeatNeedsACause(t *testing.T) {
	for name, tt := range map[string]struct {
		nodes                 int
		restart, acked, wrong bool
	}{
		"no restart":                 {nodes: 3, wrong: true},
		"restart before the ack":     {nodes: 1, restart: true},
		"restart after the ack":      {nodes: 1, restart: true, acked: true, wrong: true},
		"failover after a quick ack": {nodes: 3, restart: true, acked: true},
	} {
		w := Workload{Addresses: make([]string, tt.nodes), runs: make(map[int]*run)}
		w.Disturb(func() error { return nil }) // explains nothing that happens later
		first, err := w.beginRun(7, w.restartEpoch.Load())
		if err != nil {
			t.Fatal(err)
		}
		if tt.acked {
			w.confirmAck(first)
		}
		if tt.restart {
			w.Disturb(func() error { return nil })
		}
		if _, err := w.beginRun(7, w.restartEpoch.Load()); errors.Is(err, errWrong) != tt.wrong {
			t.Errorf("%s: got %v", name, err)
		}
	}
}
